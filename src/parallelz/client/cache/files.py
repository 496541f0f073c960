"""The files that cached tasks see, whether they are on this host or only on the engines'."""

from __future__ import annotations

import ntpath
import posixpath
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple, Protocol, cast

from parallelz.serialize.fingerprints.questions import Answers, Directories, Question
from parallelz.serialize.fingerprints.uses import CODE, MISSING, State, Use, normal


class Files:
    """Answers the cache's questions about the files that tasks see, and remembers each answer.

    An instance therefore describes the files at one moment.

    Attributes
    ----------
    is_remote
        Whether an engine answers. Each question then takes a round trip, unless you `prefetch`.
    paths
        The `os.path` of their host, which may run another system than this one.
    code_states
        Those of `CallKeys`, which answer for uses of code.
    """

    def __init__(
        self,
        place: Directories,
        answer: Callable[[Sequence[Question]], list[Any]],
        *,
        is_remote: bool,
    ) -> None:
        self.cwd, self._home, self.sep = place
        self.paths = posixpath if self.sep == posixpath.sep else ntpath
        self.is_remote = is_remote
        self.code_states: Mapping[str, bytes] = {}
        self._answer = answer
        self._known: dict[Question, Any] = {}

    @classmethod
    def local(cls, cwd: str, memory: Path) -> Files:
        """Return a view of the files of this host, in which relative names start at `cwd`.

        `memory` is a folder that keeps the digests of large files, so that they are not hashed
        again.
        """
        answers = Answers(cwd, memory)
        return cls(Directories(*answers.place()), answers.to, is_remote=False)

    def ask(self, *question: object) -> Any:  # noqa: ANN401 - it depends on the question
        """Call a method of `Answers` where the files are, and remember what it returns.

        `question` is the method's name and its arguments, as in ``ask("exists", "a.csv")``.
        """
        if question not in self._known:
            self._known[question] = self._answer([question])[0]
        return self._known[question]

    def prefetch(self, questions: Iterable[Question]) -> None:
        """Get the answers to many questions about remote files at once, to save round trips.

        Later calls of `ask` find them remembered. This does nothing if the files are local.
        """
        if self.is_remote and (
            new := [*{each for each in questions if each not in self._known}]
        ):
            self._known.update(zip(new, self._answer(new), strict=True))

    def stamp(self, use: Use) -> bytes:
        """Return a quick fingerprint of a file or other input, to detect changes.

        For a file's content, it consists of the inode, size and times. The cache compares the
        stamps from before and after a task, to notice an input that changed while the task ran.
        """
        return cast("bytes", self.ask("stamp", use))

    def state(self, use: Use) -> State:
        """Return the present state of a task's input, such as a file or code.

        A state is a quick fingerprint (the stamp) and a digest of the content. The cache stores
        it with a result, and later checks with `has` that the input is unchanged.
        """
        if use[0] == CODE:
            return self.code_states.get(use[1], MISSING), b""
        return cast("State", self.ask("state", use))

    def has(self, use: Use, state: State) -> bool:
        """Return whether a task's input, such as a file, still has a state recorded earlier."""
        if use[0] == CODE:
            return state == self.state(use)
        return bool(self.ask("has", use, state))

    def exists(self, name: str) -> bool:
        return bool(self.ask("exists", name))

    def inode(self, name: str) -> int:
        """Return a file's inode number, which is equal on all hosts that share the file.

        By comparing it with an engine's, the cache learns that both see the very same file or
        folder, without comparing the contents.
        """
        return int(self.ask("inode", name))

    def absolute(self, name: str) -> str:
        """Return the absolute path, without "." and "..", of a file that a task names.

        A relative name starts at the tasks' working directory, and the path rules of their host
        apply.
        """
        return str(self.paths.normpath(self.paths.join(self.cwd, name)))

    def normal(self, name: str) -> str:
        """Return a file name in the form that engines report: normalized, with "~" expanded.

        For remote files, "~" is the home directory on the engines' host.
        """
        if not self.is_remote:
            return normal(name)
        if name[:2] in ("~", "~/", f"~{self.sep}"):
            name = self._home + name[1:]
        return (
            name if ".." in name and self.paths is posixpath else str(self.paths.normpath(name))
        )

    def with_parents(self, name: str) -> list[str]:
        """Return the absolute path of a file, and those of all folders above it.

        For example, "/a/b" gives ``["/a/b", "/a", "/"]``.
        """
        found = [self.absolute(name)]
        while (parent := self.paths.dirname(found[-1])) != found[-1]:
            found.append(parent)
        return found


class FileSource(Protocol):
    """Where tasks run. `cwd` is the directory in which their relative file names start."""

    @property
    def cwd(self) -> str: ...

    def files(self, *, waits_for_engine: bool = True) -> Files: ...


class ThisHost(NamedTuple):
    """The `FileSource` of tasks that see this program's files; see `Files.local`."""

    cwd: str
    memory: Path

    def files(self, *, waits_for_engine: bool = True) -> Files:
        return Files.local(self.cwd, self.memory)
