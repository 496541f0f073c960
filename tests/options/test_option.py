"""Each option is declared once, and means the same wherever a user sets it."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any

import msgspec
import pytest

from parallelz.cli import common, ipclusterz
from parallelz.controller.options import ControllerOptions
from parallelz.engine.options import EngineOptions
from parallelz.errors import ClusterError
from parallelz.launch.config.files import read_configuration, split_settings
from parallelz.launch.config.options import controller_options, with_arguments
from parallelz.launch.config.sections import SECTIONS
from parallelz.options.option import (
    Option,
    OptionField,
    changed,
    from_json,
    options_of,
    to_json,
)

GIVEN = {
    "store": "memory",
    "scheme": "lru",
    "engines": "mpi",
    "controller": "ssh",
    "labels": "gpu",
    "resources": "gpu=1",
    "startup_file": "/a b/c.py",
    "startup_code": "x = 'a'; y = 2",
    "controller_ip": "*",
    "controller_location": "login1",
    "preload": "h5py",
    "memory_limit": "7GB",
}
"""What a user may write for options that are no numbers."""

OPTIONS = [
    pytest.param(section, field, id=field.option.keyword)
    for section, struct in SECTIONS.items()
    for field in options_of(struct).values()
    if field.option.keyword
]


@pytest.mark.parametrize(("section", "field"), OPTIONS)
def test_an_option_is_the_same_as_flag_keyword_and_in_a_configuration(
    section: str, field: OptionField, tmp_path: Path
) -> None:
    is_switch = isinstance(field.default, bool)
    text = str(not field.default) if is_switch else GIVEN.get(field.option.keyword, "7")
    given = not field.default if is_switch else text
    expected = with_arguments({}, {field.option.keyword: given})
    assert expected[section][field.name] != field.default

    _, settings = split_settings([f"--{section}.{field.name}={text}"])
    assert read_configuration(tmp_path, settings=settings) == expected
    if field.flags:
        flag = field.flags[-1]
        if given is False:
            flag = flag.replace("--", "--no-")
        argv = [flag] if is_switch else [flag, text]
        args = ipclusterz.build_parser().parse_args(["start", *argv])
        assert with_arguments({}, common.arguments(args)) == expected


@pytest.mark.parametrize("options_type", [ControllerOptions, EngineOptions])
def test_a_process_is_told_every_option(options_type: type[msgspec.Struct]) -> None:
    given: dict[str, Any] = {**GIVEN, "startup_code": "x = 'ä'\ny = \"b\""}
    whole = {
        field.option.keyword: not field.default
        if isinstance(field.default, bool)
        else given.get(field.option.keyword, "7")
        for struct in SECTIONS.values()
        for field in options_of(struct).values()
    }
    options: msgspec.Struct
    if options_type is ControllerOptions:
        options = controller_options(with_arguments({}, whole))
    else:
        options = changed(EngineOptions(), whole)
    told = to_json(options)
    assert told.isascii()
    assert "\n" not in told
    assert from_json(told, options_type) == options
    assert to_json(options_type()) == "{}"


def test_no_limit_is_told_where_there_usually_is_one() -> None:
    options = controller_options({"History": {"max_bytes": None}})
    assert from_json(to_json(options), ControllerOptions).history.max_bytes is None


class Base(msgspec.Struct, frozen=True):
    old: Annotated[int, Option("an inherited one")] = 1


class Derived(Base, frozen=True):
    new: Annotated[
        int | None, Option("a new one", int, default_means="any", keyword="new_one")
    ] = None
    inner: int = 0


def test_options_are_the_annotated_fields_own_ones_first() -> None:
    assert list(options_of(Derived)) == ["new", "old"]


def test_what_is_said_of_an_option_comes_from_its_declaration() -> None:
    new, old = options_of(Derived).values()
    assert (new.flags, old.flags) == (("--new-one",), ())
    assert (new.shown_default, old.shown_default) == ("any", "1")
    assert new.sentence == "A new one. None: any."


def test_a_value_that_makes_no_sense_is_refused_by_the_name_it_was_given() -> None:
    with pytest.raises(ClusterError, match=r"^memory_limit: 'much' is not a size"):
        changed(EngineOptions(), {"memory_limit": "much"})
    with pytest.raises(ClusterError, match=r"^memory_limit: .* 2 bytes: give a unit"):
        changed(EngineOptions(), {"memory_limit": 2})
