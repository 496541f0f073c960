"""Turns options into flags of a command line."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Collection
from typing import Any, Protocol

import msgspec

from parallelz.errors import ClusterError
from parallelz.options.option import OptionField, options_of


class Parser(Protocol):
    """The type of anything to which `add_flags` can add command-line flags.

    argparse has no public base class for both a parser and a group of its arguments.
    """

    @property
    def add_argument(self) -> Callable[..., argparse.Action]:
        """The method of `argparse` that defines a command-line flag, such as ``--port``.

        It is declared as a property only for type checkers, so that both a parser and a group
        of arguments match this protocol, whatever their signatures.
        """
        ...


def add_flags(
    parser: Parser, struct: type[msgspec.Struct], names: Collection[str] | None = None
) -> None:
    """Add a command-line flag to `parser` for each option that the class `struct` declares.

    A flag that the user omits is parsed as None, so it does not override a configured value.
    `names` selects the options; None means all.
    """
    for name, field in options_of(struct).items():
        if field.flags and (names is None or name in names):
            _add_flag(parser, field)


def _add_flag(parser: Parser, field: OptionField) -> None:
    about: dict[str, Any] = {
        "dest": field.argument,
        "help": f"{field.option.text} (default: {field.shown_default})".replace("%", "%%"),
    }
    if isinstance(field.default, bool):
        about["action"] = argparse.BooleanOptionalAction
    else:
        about |= {"type": refusing(field.to_value), "metavar": field.option.metavar}
    parser.add_argument(*field.flags, **about)


def refusing[T](parse: Callable[[str], T]) -> Callable[[str], T]:
    """Wrap the converter of a flag's value, so that argparse reports its errors to the user."""

    def parsed(text: str) -> T:
        try:
            return parse(text)
        except ClusterError as error:
            raise argparse.ArgumentTypeError(str(error)) from error

    return parsed
