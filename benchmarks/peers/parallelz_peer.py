"""parallelz itself, as its users start it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager

import numpy as np

from benchmarks.peers.peer import WORKER_COUNT, ActorCalls, Peer, versions_of
from benchmarks.peers.workload import make_array, noop, number_after
from parallelz import Cluster


class ParallelzPeer(Peer):
    def start(self) -> None:
        self.cluster = Cluster(n=WORKER_COUNT)
        self.client = self.cluster.start_and_connect_sync()
        self.balanced = self.client.load_balanced_view()
        self.direct = self.client[:]
        self.first = self.client[0]
        self.is_made = False
        self.direct.apply_sync(noop, 0)

    def stop(self) -> None:
        self.client.close()
        self.cluster.stop_cluster_sync()

    def versions(self) -> dict[str, str]:
        return versions_of("parallelz", "pyzmq", "msgspec")

    def submit(self, function: Callable[..., object], items: Iterable[object]) -> Sequence:
        apply_async = self.balanced.apply_async
        return [apply_async(function, item) for item in items]

    def collect(self, handles: Sequence) -> list:
        return [handle.get() for handle in handles]

    def call(self, x: int) -> object:
        return self.balanced.apply_sync(noop, x)

    def map_single(self, items: Sequence[int]) -> Sequence:
        return self.balanced.map_sync(noop, items)

    def call_direct(self, x: int) -> object:
        return self.first.apply_sync(noop, x)

    @contextmanager
    def actor(self, kind: type) -> Iterator[ActorCalls]:
        with self.balanced.actor(kind) as actor:
            yield (lambda amount: actor.add(amount)), self.collect

    def dag(self, graph: Sequence[tuple[int, ...]]) -> list:
        view = self.balanced
        results = []
        for node, earlier in enumerate(graph):
            with view.temp_flags(after=[results[each] for each in earlier] or None):
                results.append(view.apply_async(number_after, node))
        return self.collect(results)

    def push(self, array: np.ndarray) -> None:
        self.direct.push({"array": array}, block=True)

    def pull(self, byte_count: int) -> Sequence[np.ndarray]:
        if not self.is_made:
            self.direct.push({"make_array": make_array}, block=True)
            self.direct.execute(f"made = make_array({byte_count})", block=True)
            self.is_made = True
        return self.direct.pull("made", block=True)


PEER = ParallelzPeer
