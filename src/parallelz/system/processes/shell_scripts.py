"""The shell script that runs `setup` and then starts Python, in a job or after a login."""

from __future__ import annotations

import os
import re
import shlex
import sys
from collections.abc import Sequence

SETUP_HELP = "lines for a login shell to run first, such as module load solver"
DEFAULT_PYTHON = "the one that `setup` activates, or else the same path as here"

# A profile may print, read the input, change the directory and reset the environment. The
# script is passed in a variable, because other users can read command lines. The environment
# is passed on a descriptor, because Linux limits a variable to 128 KiB.
_LOG_IN = """\
parallelz_kept=$(export -p) parallelz_path=$PATH parallelz_directory=$PWD
parallelz_script={script}
export parallelz_path parallelz_directory parallelz_script
set -- sh
! command -v bash >/dev/null || set -- bash --noprofile
exec "$@" -l -c 'eval "$parallelz_script"' setup 7<&0 8>&1 </dev/null >&2 6<<parallelz_end
$parallelz_kept
parallelz_end
"""

# These are the files that bash would read. A trap leaves them just before a command that would
# end this shell, such as `exec tmux`. `exec 3>file` only redirects. With `set -e` or `-u`, any
# command could end it.
_READ_PROFILE = r"""
if [ -n "${BASH_VERSION-}" ]; then
    parallelz_quoted="'[^']*'"'|"([^"\]|\\.)*"|`[^`]*`|\$\([^)]*\)|\$\{[^ }]*\}|\\.'
    parallelz_assignment="[[:alnum:]_]+=($parallelz_quoted|[^ '\"\`({\\])* "
    parallelz_prefix="($parallelz_assignment)*(builtin |command )?"
    parallelz_ending="^$parallelz_prefix(exec [^0-9<>&{]|(exit|logout)( |\$))"
    parallelz_is_over=
    set -T
    trap '[[ $BASH_SUBSHELL:$- != 0:*[eu]* ]] || set +eu
    case $BASH_SUBSHELL:$BASH_COMMAND in 0:*exec\ * | 0*[:\ ]exit* | 0*[:\ ]logout*)
        if [[ -z $parallelz_is_over && $BASH_COMMAND =~ $parallelz_ending ]]; then
            parallelz_is_over=1
            echo "= ${BASH_SOURCE-} would end the shell; skipping the rest of the profile" >&2
        fi
    esac
    [[ -z $parallelz_is_over || -z ${BASH_SOURCE-} ]] || return 0' DEBUG
    [ ! -r /etc/profile ] || . /etc/profile
    if [ -r ~/.bash_profile ]; then . ~/.bash_profile
    elif [ -r ~/.bash_login ]; then . ~/.bash_login
    elif [ -r ~/.profile ]; then . ~/.profile
    fi
    trap - DEBUG
    set +T
fi"""

# What a job has got from the user or the batch system overrides the defaults of the profile.
_KEEP_VARIABLES = """\
parallelz_login=$PATH
eval "$(command -p cat <&6)" 2>/dev/null
parallelz_path=$parallelz_login"""

_AFTER_PROFILE = """\
PATH=$PATH:$parallelz_path
cd "$parallelz_directory" 2>/dev/null
exec 6<&-
unset parallelz_path parallelz_directory parallelz_script
parallelz_before=$(command -v python3)"""

# As at a prompt, lines are collected until they are a complete command. It has failed if
# `set -e` would stop at it, but not inside `module` or `activate`, where failures are harmless.
# That overlooks `a` in `a && b`, which counts if it has output: a false condition is silent.
_RUN_LINES = r"""
parallelz_end_line() {
    parallelz_said=$(command -p tail -c 1000 "$parallelz_output") || :
    command -p cat "$parallelz_output" >&6 || :
    [ "$1" = 0 ] || [ -z "$parallelz_said" ] || parallelz_failed=${parallelz_failed:-$1}
    [ -n "$parallelz_failed" ] || return 0
    parallelz_why="setup failed with exit code $parallelz_failed in this line: $parallelz_lines"
    printf %s "$parallelz_why" >&6
    parallelz_failures="$parallelz_failures$parallelz_why$parallelz_said
"
}
parallelz_clean_up() {
    [ "$parallelz_output" = /dev/null ] || command -p rm -f "$parallelz_output"
    parallelz_lines=
}
parallelz_stop() {
    [ -n "$parallelz_lines" ] || return 0
    parallelz_failed=$1
    parallelz_end_line "$1"
    parallelz_clean_up
}
parallelz_note() {
    parallelz_failed=${parallelz_failed:-$1}
    case $- in *e*) parallelz_stop "$1" ;; esac
}
exec 6>&2
parallelz_output=$(command -p mktemp || TMPDIR=/tmp command -p mktemp || echo /dev/null)
export parallelz_failures=
parallelz_lines= parallelz_left=$#
trap 'parallelz_stop $?' EXIT
if [ -n "${BASH_VERSION-}" ]; then
    shopt -s expand_aliases
    trap 'parallelz_code=$?; [ -n "${BASH_SOURCE-}" ] || parallelz_note $parallelz_code' ERR
fi
for parallelz_line; do
    set --
    parallelz_failed= parallelz_left=$((parallelz_left - 1))
    parallelz_lines="$parallelz_lines$parallelz_line
"
    (eval "parallelz_check() { :; $parallelz_lines}") 2>/dev/null || continue
    [ -e "$parallelz_output" ] || parallelz_output=/dev/null
    eval "${parallelz_lines}parallelz_code=\$?" >|"$parallelz_output" 2>&1
    parallelz_end_line "$parallelz_code"
    if [ -n "$parallelz_failed" ] && parallelz_is_fatal; then
        parallelz_clean_up
        exit 1
    fi
    parallelz_lines=
done
if [ -n "$parallelz_lines" ]; then
    (eval "parallelz_check() { :; $parallelz_lines}") >|"$parallelz_output" 2>&1 || :
    parallelz_stop 2
    exit 1
fi
parallelz_clean_up
[ -z "${BASH_VERSION-}" ] || trap - ERR
exec <&7 >&8 6>&- 7<&- 8>&-"""

_IS_LAST_COMMAND = '[ "$parallelz_left" = 0 ] && [ "$parallelz_code" != 0 ]'

# `module load python` may only provide the libraries for the user's own environment.
_FIND_PYTHON = """\
parallelz_python=$(command -v python3 || echo python3)
if [ -x {own} ]; then
    if [ "$parallelz_python" = "${{parallelz_before-$parallelz_python}}" ]; then
        parallelz_python={own}
    elif ! "$parallelz_python" -c 'import parallelz' </dev/null >/dev/null 2>&1; then
        echo "= $parallelz_python has no parallelz; using" {own} >&2
        parallelz_python={own}
    fi
fi"""


def quoted_path(path: str) -> str:
    """Quote a path for a shell, which expands only a leading ``~`` or ``~user``.

    >>> print(quoted_path("~/my env"))
    ~/'my env'
    """
    home, slash, rest = path.partition("/")
    if not re.fullmatch(r"~[\w.-]*", home):
        return shlex.quote(path)
    return home + slash + (rest and shlex.quote(rest))


def setup_failures() -> str:
    """Return the lines of the user's option `setup` that have failed, with their output.

    The shell script that has started this process passes them in an environment variable.
    """
    text = os.environ.get("parallelz_failures", "")  # noqa: SIM112 - jobs inherit PARALLELZ_*
    return text[:4000].encode(errors="replace").decode().strip()


def start_script(
    arguments: Sequence[str],
    *,
    python: str,
    setup: str,
    directory: str,
    is_job: bool,
    exports: str = "",
    is_strict: bool = False,
) -> str:
    """Return a POSIX shell script that ends by running Python with these arguments.

    If a step fails, it exits with 1, and its last lines of output say why.

    Parameters
    ----------
    python
        "": the one that `setup` activates if that has parallelz, or else the path of this one,
        or else the one on the ``PATH``.
    setup
        Lines for a login shell. Without any, no profile is read.
    is_job
        Whether Python replaces the shell, so that it gets the signals of the batch system, and
        inherited variables override those of the profile.
    exports
        Commands that set variables after `setup`.
    is_strict
        Whether any line of `setup` that fails ends the script. Otherwise only the last one
        does, and in a job none, as released scripts expect; see `setup_failures`.
    """
    steps = []
    if directory:
        relative = "./" if directory.startswith("-") else ""
        steps.append(f"cd {quoted_path(relative + directory)} || exit 1")
    if exports:
        steps.append(exports)
    if python or (is_job and not setup):
        program = quoted_path(python or sys.executable)
    else:
        steps.append(_FIND_PYTHON.format(own=shlex.quote(sys.executable)))
        program = '"$parallelz_python"'
    steps.append(f"{'exec ' if is_job else ''}{program} {shlex.join(arguments)}")
    if not setup:
        return "\n".join(steps)
    kept = [_KEEP_VARIABLES] if is_job else []
    fatal = "true" if is_strict else "false" if is_job else _IS_LAST_COMMAND
    first = [*kept, _AFTER_PROFILE, _running_lines(setup, fatal)]
    return _LOG_IN.format(script=shlex.quote("\n".join([_READ_PROFILE, *first, *steps])))


def setup_script(setup: str) -> str:
    """Return shell commands that run the user's `setup` lines without a new login shell.

    As in a batch job, a line that fails does not end the script.
    """
    return f"exec 7<&0 8>&1\n{_running_lines(setup, 'false')}"


def _running_lines(setup: str, fatal: str) -> str:
    """Return shell code that runs the user's `setup` commands one by one.

    `fatal` is a shell condition. If a command fails and that condition is true, the script
    exits.
    """
    lines = re.split(r"\r?\n", setup.removeprefix("\N{BYTE ORDER MARK}").rstrip("\r\n"))
    rule = f"parallelz_is_fatal() {{ {fatal}; }}"
    return "\n".join([rule, shlex.join(["set", "--", *lines]), _RUN_LINES])
