"""Damage to one saved map, or a mistake with its name, costs no other map."""

import json
import os

import pytest

from parallelz import delete_saved
from parallelz.cli.ipclusterz import main
from parallelz.store import saved_maps
from parallelz.store.saved_requests import Home


@pytest.fixture(autouse=True)
def own_root(tmp_path, monkeypatch):
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))


def draft(name):
    about = saved_maps.About(name, "f", 3, None, ordered=True, return_exceptions=False)
    saved_maps.create(about, saved_maps.root())
    return about


def publish(about):
    return saved_maps.publish(about, saved_maps.root()).parent


@pytest.mark.parametrize("damage", [b"", b"\0\0\0", b"7", b'"b\xffd"'])
def test_a_damaged_map_is_reported_and_can_be_deleted(damage, capsys):
    good = publish(draft("good"))
    file = publish(draft("bad")) / "map.json"
    file.write_bytes(file.read_bytes().replace(b'"bad"', damage))
    assert main(["results", "--output", "json"]) == 0
    listed, errors = capsys.readouterr()
    assert [row["name"] for row in json.loads(listed)] == ["good"]
    assert f"{file} is damaged" in errors
    delete_saved("bad")
    assert list(saved_maps.paths()) == [good]


def test_of_two_drafts_with_one_name_the_first_is_kept():
    first, second = draft("sweep"), draft("sweep")
    path = publish(first)
    with pytest.raises(FileExistsError, match="already saved as 'sweep'"):
        publish(second)
    assert saved_maps.read_about(path) == first


def test_a_draft_that_was_removed_does_not_take_the_name():
    about = draft("sweep")
    saved_maps.delete(saved_maps.draft_of(about.id, saved_maps.root()))
    with pytest.raises(FileNotFoundError):
        publish(about)
    assert not saved_maps.exists("sweep")


def test_nothing_is_deleted_if_one_name_is_mistyped(capsys):
    publish(draft("sweep"))
    assert main(["results", "delete", "sweep", "swep"]) == 1
    assert "no map is saved as 'swep'" in capsys.readouterr().err
    assert saved_maps.exists("sweep")


def test_a_number_is_not_taken_for_a_name():
    publish(draft("7"))
    with pytest.raises(TypeError, match="must be a str, not 7"):
        delete_saved(7)
    assert saved_maps.exists("7")


def test_a_map_is_found_that_nfs_hides_until_its_folder_is_opened(tmp_path, monkeypatch):
    path, scandir = publish(draft("sweep")), os.scandir
    hidden = path.rename(tmp_path / "hidden")

    def revealing(folder):
        if folder == path.parent:
            hidden.rename(path)
        return scandir(folder)

    with monkeypatch.context() as patch:
        patch.setattr(os, "scandir", revealing)
        assert Home.at(path.parent).find(bytes.fromhex(path.name)) == path
