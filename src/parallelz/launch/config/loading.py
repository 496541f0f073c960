"""Reads configuration with traitlets, and reports errors with file and line."""

from __future__ import annotations

import json
import logging
import re
import traceback
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from traitlets import TraitError
from traitlets.config.loader import (
    Config,
    DeferredConfigList,
    DeferredConfigString,
    LazyConfigValue,
)

from parallelz.errors import ClusterError
from parallelz.launch.config.classes import classes_of
from parallelz.launch.config.sections import (
    Command,
    Configuration,
    ConfigurationError,
    MisusedOption,
    Setting,
    sections_of,
)
from parallelz.launch.launcher import launcher_sections, to_options
from parallelz.options.option import options_of
from parallelz.options.values import nearest
from parallelz.system.files.text_files import read_json, read_python, read_text

logger = logging.getLogger(__name__)

Complain = Callable[[str, str, str], None]
"""Reports a problem with a section and one of its options, or ""."""

_LISTENING = r"(?:RegistrationFactory|HubFactory|ControllerFactory|IPController(?:App)?)"
_BATCH = r"(?P<system>PBS|SGE|LSF|Slurm|HTCondor)\w*Launcher"

_PATTERNS = {
    r"\w+\.engine_launcher(?:_class)?": "Cluster.engines",
    r"\w+\.controller_launcher(?:_class)?": "Cluster.controller",
    r"(?:Global|IPCluster\w+)\.n": "Cluster.n",
    r"SSH\w*Launcher\.engines": "SSH.hosts",
    r"MPI\w*Launcher\.mpi_cmd": "MPI.mpiexec",
    r"MPI\w*Launcher\.mpi_args": "MPI.args",
    r"MPI\.use": "MPI.mpi",
    rf"{_BATCH}\.queue": r"\g<system>.queue",
    rf"{_BATCH}\.(?:batch_template|template_string)\w*": r"\g<system>.template",
    rf"{_LISTENING}\.(?:ip|client_ip|engine_ip)": "Controller.ip",
    rf"{_LISTENING}\.(?:port|regport)": "Controller.port",
    rf"{_LISTENING}\.location": "Controller.location",
    rf"{_LISTENING}\.reuse_files": "Controller.reuse",
    rf"{_LISTENING}\.db_class": "History.store",
    r"\w+\.scheme(?:_name)?": "Scheduler.scheme",
    r"TaskScheduler\.hwm": "Scheduler.hwm",
    r"HeartMonitor\.period": "Heartbeat.period_s",
    r"IPEngine(?:App)?\.wait_for_url_file": "Engine.file_wait_s",
    r"IPEngine(?:App)?\.startup_script": "Engine.startup_file",
    r"IPEngine(?:App)?\.startup_command": "Engine.startup_code",
}


def read_file(path: Path, command: Command) -> Configuration:
    """Return the settings in a file, and warn about unknown ones.

    An unknown setting of a launcher raises `ConfigurationError`, because without it the engines
    would start on this host.
    """
    config = _load(path)

    def warn(section: str, option: str, what: str) -> None:
        if "launcher" in f"{section}.{option}".lower():
            raise ConfigurationError(
                f"{_place(path, section, option)}: {what}. To choose a launcher, write for"
                " example c.Cluster.engines = 'ssh' and c.SSH.hosts = {'node1': 4}"
            )
        logger.warning("%s: %s", _place(path, section, option), what)

    def refuse(section: str, option: str, what: str) -> None:
        raise ConfigurationError(f"{_place(path, section, option)}: {section}.{option}: {what}")

    return _values(config, command, warn, refuse)


def read_given(given: Mapping[str, Mapping[str, Any]], command: Command) -> Configuration:
    """Check configuration values that a program has passed, and return them by section.

    `given` looks like ``{"Cluster": {"n": 4}}``. Raise MisusedOption for an invalid value, or
    for an option that `command` does not have.
    """
    return _values(Config(given), command, _refuse_given, _refuse_given)


def read_settings(settings: Sequence[Setting], command: Command) -> Configuration:
    """Check options such as ``--Cluster.n=4``, and return their values by section.

    An option that takes a list or dict may be repeated. Raise MisusedOption for an invalid
    value, or for an option that `command` does not have.
    """
    texts_of: dict[tuple[str, str], list[str]] = {}
    for setting in settings:
        texts_of.setdefault((setting.section, setting.option), []).append(setting.value)

    def refuse(section: str, option: str, what: str) -> None:
        raise MisusedOption(f"--{section}.{option}: {what}")

    config = Config()
    for (section, option), texts in texts_of.items():
        trait = _find(section, option, command, refuse)
        if len(texts) > 1 and not hasattr(trait, "from_string_list"):
            refuse(section, option, f"given {len(texts)} times, but has one value")
        is_literal = len(texts) == 1 and texts[0].startswith(("{", "["))
        config[section][option] = (
            DeferredConfigString(texts[0]) if is_literal else DeferredConfigList(texts)
        )
    return _values(config, command, refuse, refuse)


def _refuse_given(section: str, option: str, what: str) -> None:
    raise MisusedOption(f"{section}{option and f'.{option}'}: {what}")


def _find(section: str, option: str, command: Command, complain: Complain) -> object:
    """Return the trait of a configuration option, or None if the option does not exist.

    In that case, first call `complain` with the section, the option and a message that suggests
    a valid name.
    """
    classes = classes_of(command)
    traits = classes[section].class_traits(config=True) if section in classes else {}
    if option in traits:
        return traits[option]
    if section in classes:
        what = f"section {section} has no option {option!r}"
        hint = nearest(option, sorted(traits))
    else:
        what, hint = f"there is no section {section!r}", nearest(section, classes)
    whole = classes_of("ipclusterz").get(section)
    if whole and (section not in classes or option in whole.class_traits(config=True)):
        hint = f"{command} does not know it, but ipclusterz does"
    if today := current_name(section, option):
        home = today.partition(".")[0]
        is_known = home in classes and (home, command) != ("Cluster", "ipenginez")
        where = "" if is_known else ", in ipclusterz_config.py"
        hint = f"use {today} instead{where}"
    complain(section, option, f"{what}; {hint}")
    return None


def _values(
    config: Config, command: Command, unknown: Complain, refuse: Complain
) -> Configuration:
    """Return the settings in `config` by section, converted to the types of their options.

    Call `unknown` for a section or option that `command` does not have, and `refuse` for an
    invalid value.
    """
    found: Configuration = {}
    for section, options in config.items():
        # Such as c.cluster.n, because sections start with a capital.
        if not isinstance(options, Config):
            what = (
                f"there is no section {section!r}; {nearest(section, classes_of('ipclusterz'))}"
            )
            if section in classes_of(command):
                what = (
                    f"set the options of this section by name; its value cannot be {options!r}"
                )
            unknown(section, "", what)
            continue
        for option, value in options.items():
            if _find(section, option, command, unknown) is not None:
                try:
                    values = found.setdefault(section, {})
                    values[option] = _converted(section, option, value, command)
                except ClusterError as error:
                    refuse(section, option, str(error))
    return found


def _converted(section: str, option: str, value: object, command: Command) -> object:
    """Return a value from a configuration file or command line in its option's type.

    Raise ClusterError if the value is invalid.
    """
    try:
        configured = classes_of(command)[section](config=Config({section: {option: value}}))
    except (TraitError, ValueError) as error:
        raise ClusterError(_brief(error, value)) from error
    struct, given = sections_of(command)[section], getattr(configured, option)
    if section in launcher_sections():
        to_options(struct, {option: given}, launcher_sections()[section][0])
    return options_of(struct)[option].to_value(given)


def _brief(error: Exception, value: object) -> str:
    """Return a short message for a configuration `value` that traitlets has rejected.

    An example is "expected an int, not 'many'". The original message of `error` names an
    internal object, which would mean nothing to the user.
    """
    shown = value.get_value(None) if isinstance(value, LazyConfigValue) else value
    expected = re.search(r"expected (.*?), not ", str(error))
    if expected is None:
        return str(error)
    if not isinstance(shown, DeferredConfigList | DeferredConfigString):
        return f"expected {expected[1]}, not {shown!r}"
    text = ", ".join(shown) if isinstance(shown, DeferredConfigList) else str(shown)
    how = "; give it once for each item, NAME=VALUE, or as a whole, {'NAME': VALUE}"
    return f"expected {expected[1]}, not {text!r}{how if expected[1] == 'a dict' else ''}"


def _run(code: str, file: Path) -> Config:
    """Run a Python file as traitlets does, but raise an error if an included one is missing.

    The result has the settings that it assigns to ``c``, which would otherwise silently lack
    those of the missing file.
    """

    config = Config()

    def load_subconfig(fname: str, path: str | None = None) -> None:
        included = Path(path or file.parent, fname)
        config.merge(_run(read_python(included), included))

    names = {"c": config, "get_config": lambda: config, "load_subconfig": load_subconfig}
    exec(compile(code, file, "exec", dont_inherit=True), {**names, "__file__": str(file)})
    return config


def _is_json(path: Path) -> bool:
    return path.suffix.lower() == ".json"


def _from_json(sections: object) -> Config:
    if not isinstance(sections, dict) or sections.pop("version", 1) != 1:
        raise ValueError('expected sections of version 1, such as {"Cluster": {"n": 4}}')
    return Config(sections)


def _load(path: Path) -> Config:
    path = path.absolute()
    try:
        return _from_json(read_json(path)) if _is_json(path) else _run(read_python(path), path)
    except json.JSONDecodeError as error:
        raise ConfigurationError(f"{path}:{error.lineno}: not JSON: {error.msg}") from error
    except (Exception, SystemExit) as error:  # the user's code may raise anything
        if isinstance(error, OSError) and error.filename == str(path):
            raise ConfigurationError(f"{path} cannot be read: {error.strerror}") from error
        raise ConfigurationError(
            f"{path}{_line_of(error, path)}: {_one_line(error)}"
        ) from error


def _one_line(error: BaseException) -> str:
    """Return the type and message of an exception on one line, without a traceback."""
    lines = "".join(traceback.format_exception_only(error)).split("\n")
    if isinstance(error, SyntaxError):  # shows the source line first
        lines = lines[-2:]
    return " ".join(" ".join(lines).split())


def _line_of(error: BaseException, path: Path) -> str:
    if isinstance(error, SyntaxError) and error.filename == str(path):
        return f":{error.lineno}"
    frames = traceback.extract_tb(error.__traceback__)
    lines = [frame.lineno for frame in frames if frame.filename == str(path)]
    return f":{lines[-1]}" if lines else ""


def _place(path: Path, section: str, option: str) -> str:
    """Return where a configuration file sets an option, as ``path:line``, for a message.

    If several lines set it, this is the last one. If none is found, return only the path.
    """
    if _is_json(path):
        searched = re.compile(f'"{re.escape(option or section)}"')
    else:
        searched = re.compile(rf"\b{re.escape(section)}\b.*\b{re.escape(option)}\b")
    try:
        lines = (read_text if _is_json(path) else read_python)(path).split("\n")
    except OSError:  # such as JSON in UTF-16
        return str(path)
    numbers = [
        number
        for number, line in enumerate(lines, 1)
        if not line.lstrip().startswith("#") and searched.search(line)
    ]
    return f"{path}:{numbers[-1]}" if numbers else str(path)


def current_name(section: str, option: str) -> str:
    """Return our name for an option of IPython or ipyparallel, such as ``SSH.hosts``, or "".

    Users bring configuration files that they wrote for IPython 0.11 to ipyparallel 8.
    """
    for pattern, today in _PATTERNS.items():
        if found := re.fullmatch(pattern, f"{section}.{option}"):
            return found.expand(today)
    return ""
