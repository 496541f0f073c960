"""Reads the text files that users save, with any editor and in any locale."""

from __future__ import annotations

import codecs
import io
import os
import tokenize
from pathlib import Path

# UTF-32 comes first, because its BOM begins with that of UTF-16.
_MARKS = {
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}


class NotText(OSError):
    """A file cannot be decoded. As for other errors of reading, `strerror` is the cause."""

    def __str__(self) -> str:
        return f"{self.filename}: {self.strerror}" if self.filename else str(self.strerror)


def read_text(path: str | os.PathLike[str]) -> str:
    """Return the text of a file, without a byte order mark and with newlines as line ends.

    The file may be in UTF-8, UTF-16 or UTF-32, or declare its encoding in a ``coding:``
    comment, as Python files do. Other encodings are not guessed.

    Raises
    ------
    OSError
        If it cannot be read or decoded.
    """
    return decoded(Path(path).read_bytes(), path)


def decoded(content: bytes, path: str | os.PathLike[str] = "") -> str:
    """Decode the bytes of a text file as `read_text` does; `path` is only for errors."""
    encoding = _encoding_of(content)
    try:
        text = content.decode(encoding)
    except UnicodeDecodeError as error:
        line = _with_newlines(error.object[: error.start].decode(encoding)).count("\n") + 1
        cause = f"line {line} is not valid {error.encoding.upper()}; save the file as UTF-8"
        raise NotText(None, cause, os.fspath(path)) from None
    return _with_newlines(text.lstrip("\ufeff"))


def _encoding_of(content: bytes) -> str:
    for mark, encoding in _MARKS.items():
        if content.startswith(mark):
            return encoding
    if content[:2].count(0) == 1:  # UTF-16 without a BOM, beginning with an ASCII character
        return "utf-16-le" if content[0] else "utf-16-be"
    # Latin-1 accepts any byte, such as one beside the comment.
    head = _with_newlines(content[:4096].decode("latin-1")).encode("ascii", "replace")
    try:
        return tokenize.detect_encoding(io.BytesIO(head).readline)[0]
    except SyntaxError:  # it declares an unknown encoding
        return "utf-8"


def _with_newlines(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n")
