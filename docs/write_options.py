"""Write the texts about options that users read: ``make options``.

Each option is declared once, in a struct (`parallelz.options.option`). This program copies the
declarations to the tables of api/options.md and to the signature and docstring of `Cluster`,
where editors, type checkers and `help` find them.
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec

from parallelz.engine.options import EngineOptions
from parallelz.launch.config.sections import SECTIONS, sections_of
from parallelz.options.option import OptionField, options_of

ROOT = Path(__file__).parents[1]
PAGE = ROOT / "docs" / "api" / "options.md"
CLUSTER = ROOT / "src" / "parallelz" / "cluster" / "cluster.py"

# The section whose rows another one does not repeat.
LIKE = {"SGE": "Slurm", "Kubernetes": "Slurm", "SSHController": "SSH"}
TABLE_HEAD = "| option | default | meaning |\n|---|---|---|\n"
TABLE = re.compile(re.escape(TABLE_HEAD) + r"(?:\| `(?P<section>\w+)\..*\n)+")
# The generated parts of `Cluster` lie between two lines that are written by hand.
MEANINGS = re.compile(
    r"(?<=    Parameters\n    ----------\n).*?(?=    profile, profile_dir\n)", re.S
)
ARGUMENTS = re.compile(
    r"(?<=    def __init__\(\n        self,\n).*?(?=        profile: )", re.S
)
OF_ENGINES = re.compile(
    r"(?<=        engine_set_id: str \| None = None,\n        \*,\n).*?(?=        engines: )",
    re.S,
)


def written_page(page: str) -> str:
    """Return the page with its tables brought up to date."""
    return TABLE.sub(lambda found: TABLE_HEAD + "".join(_rows(found["section"])), page)


def written_cluster(source: str) -> str:
    """Return the source of `Cluster` with its arguments brought up to date."""
    fields = [field for struct in SECTIONS.values() for field in _arguments_of(struct)]
    first, *others = map(_argument, fields)
    for place, lines in (
        (MEANINGS, map(_meaning, fields)),
        (ARGUMENTS, [first, "        *,\n", *others]),
        (OF_ENGINES, map(_argument, _arguments_of(EngineOptions))),
    ):
        text = "".join(lines)
        source, count = place.subn(lambda _, text=text: text, source)  # type: ignore[misc]
        assert count == 1, place
    return source


def _rows(section: str) -> Iterator[str]:
    """Return a row for each option of a section, except those that another table shows."""
    sections = sections_of("ipclusterz")
    shared = options_of(sections[LIKE[section]]) if section in LIKE else {}
    for name, field in options_of(sections[section]).items():
        if shared.get(name) != field:
            keyword = "" if field.argument == name else f" (`{field.argument}=`)"
            default = field.option.default_means or f"`{field.written_default!r}`"
            text = f"{field.option.text[0].upper()}{field.option.text[1:]}."
            yield f"| `{section}.{name}`{keyword} | {default} | {text} |\n"


def _arguments_of(struct: type[msgspec.Struct]) -> Iterable[OptionField]:
    return [field for field in options_of(struct).values() if field.option.keyword]


def _argument(field: OptionField) -> str:
    given = field.given_type
    kind = given.__name__ if isinstance(given, type) else str(given)
    kind = kind.replace("collections.abc.", "").removesuffix(" | None")
    return f"        {field.argument}: {kind} | None = None,\n"


def _meaning(field: OptionField) -> str:
    text = field.option.text
    default = field.default if isinstance(field.default, bool) else field.shown_default
    text = f"{text[0].upper()}{text[1:]} (default: {default})."
    return f"    {field.argument}\n{textwrap.indent(textwrap.fill(text, 88), ' ' * 8)}\n"


def main() -> None:
    """Write both files."""
    PAGE.write_text(written_page(PAGE.read_text()))
    CLUSTER.write_text(written_cluster(CLUSTER.read_text()))


if __name__ == "__main__":
    main()
