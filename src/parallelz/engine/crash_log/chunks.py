"""Decides where in shared memory an engine writes the results that must outlive it."""

from __future__ import annotations

CHUNK_BYTES = 1024 * 1024
CHUNKS_COUNT = 256


class ChunkAllocator:
    """Finds room for results, which are numbered in the order in which they are written.

    The memory is divided into chunks. A chunk can be reused when the controller has all results
    in it; the lowest such chunk is taken, so that small results touch little memory. If there
    is none, the chunk with the oldest results is reused, because these have most likely left
    the engine already.

    Attributes
    ----------
    chunks
        The chunks that are being filled.
    used_count
        How many chunks were ever used.
    """

    def __init__(self) -> None:
        self.chunks = range(1)
        self.used_count = 1
        self._latest = [0] * CHUNKS_COUNT  # the number of the last result in each

    def advance(self, size: int, number: int, settled: int) -> list[int]:
        """Start to fill other chunks; return the last number in each that is still needed.

        Parameters
        ----------
        size
            Size of the next result in bytes.
        number
            Number of the last result so far.
        settled
            Results up to this number are not needed any more.
        """
        latest = self._latest
        for chunk in self.chunks:
            latest[chunk] = number
        count = -(-size // CHUNK_BYTES)
        runs = [range(start, start + count) for start in range(CHUNKS_COUNT - count + 1)]
        free = (run for run in runs if max(latest[run.start : run.stop]) <= settled)
        self.chunks = next(free, None) or min(
            runs, key=lambda run: max(latest[run.start : run.stop])
        )
        self.used_count = max(self.used_count, self.chunks.stop)
        return [number for chunk in self.chunks if (number := latest[chunk]) > settled]
