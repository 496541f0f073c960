"""A lazy map does not list a named folder again for each of its items."""

from functools import partial
from pathlib import Path

import pytest
from helpers_variants import BARE

import parallelz
from parallelz.serialize.fingerprints.uses import Surroundings

pytestmark = [pytest.mark.process, pytest.mark.slow]

ITEM_COUNT = 200


@pytest.fixture(params=["view", BARE])
def imap(request, lv, no_cluster):
    return lv.imap if request.param == "view" else partial(parallelz.imap, n=2, progress=False)


@pytest.fixture
def folder(tmp_path):
    (folder := tmp_path / "data").mkdir()
    for k in range(2000):
        (folder / f"{k}.txt").write_text(str(k))
    return folder


def test_listings_are_far_fewer_than_items(imap, tmp_path, folder, monkeypatch):
    def read(folder: Path, k: int) -> int:
        return int((folder / f"{k}.txt").read_text())

    def files_in(self, name, real=Surroundings.files_in):
        listed.append(name)
        return real(self, name)

    monkeypatch.setattr(Surroundings, "files_in", files_in)
    for _ in ("stores", "finds"):
        listed = []
        results = imap(partial(read, folder), range(ITEM_COUNT), cache=tmp_path / "cache")
        assert [*results] == [*range(ITEM_COUNT)]
        assert 0 < len(listed) < ITEM_COUNT / 2


def test_a_generator_may_edit_the_folder_of_its_next_item(imap, tmp_path, folder, capsys):
    def name(folder: Path, _: int) -> str:
        return folder.name

    def folders(*, edits: bool):
        yield folder
        if edits:
            (folder / "0.txt").write_text("edited")
        yield folder

    for edits in (False, True):
        list(imap(name, folders(edits=edits), range(2), cache=tmp_path / "cache"))
    assert "Found 1 of 2 results" in capsys.readouterr().err


def test_the_loop_may_edit_the_folder_of_its_next_item(lv, tmp_path, folder, capsys):
    def name(folder: Path, _: int) -> str:
        return folder.name

    options = {"cache": tmp_path / "cache", "max_outstanding": 1}
    for edits in (False, True):
        for _ in lv.imap(name, [folder] * 2, range(2), **options):
            if edits:
                (folder / "0.txt").write_text("edited")
    assert "Found 1 of 2 results" in capsys.readouterr().err


def test_the_root_from_which_a_path_was_joined_does_not_count(imap, tmp_path, folder, capsys):
    item = Path(str(tmp_path)) / "data" / "0.txt"
    for log in ("first", "second"):
        (tmp_path / f"{log}.log").touch()
        list(imap(str, [item], cache=tmp_path / "cache"))
    assert "Found 1 of 1 results" in capsys.readouterr().err
