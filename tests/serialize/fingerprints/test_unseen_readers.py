"""OpenCV counts as a reader of files only for code that may call one."""

import pytest

from parallelz.serialize.fingerprints import unseen_readers


@pytest.mark.parametrize(
    ("word", "module", "counts"),
    [
        ("imread", "cv2", True),
        ("VideoCapture", "cv2", True),
        ("predict", "detector.models", True),
        ("resize", "cv2", False),
        ("load", "json", False),
    ],
)
def test_opencv_counts_by_its_readers_or_through_a_package(monkeypatch, word, module, counts):
    fake_installation = {"cv2": ["opencv-python"], "detector": ["detector", "opencv-python"]}
    monkeypatch.setattr(
        unseen_readers, "distributions_behind", lambda name: fake_installation.get(name, [])
    )
    found = unseen_readers.unseen_readers({word}, [module])
    assert ("cv2" in found) == counts
    assert "rasterio" in found
