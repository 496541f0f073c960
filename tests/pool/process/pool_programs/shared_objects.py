"""Locks, queues, pipes and memory are shared, and never copied."""

import mmap
import multiprocessing
from multiprocessing import shared_memory

import numpy as np
from chosen_pool import Pool

block = shared_memory.SharedMemory(create=True, size=32)
arrays = {
    "raw": np.frombuffer(multiprocessing.RawArray("d", 4)),
    "block": np.ndarray(4, "d", block.buf),
    "anonymous": np.frombuffer(mmap.mmap(-1, 32)),
    "private": np.zeros(4),
}


def keep(*given):
    global lock, counter, queue, event
    lock, counter, queue, event = given


def work(index):
    event.wait()
    for array in arrays.values():
        array[index] = index + 1
    with lock, counter.get_lock():
        counter.value += 1
    queue.put(index)


def answer(connection):
    connection.send(connection.recv() + 1)
    connection.close()


def main():
    given = [multiprocessing.Lock(), multiprocessing.Value("i"), multiprocessing.Queue()]
    given.append(multiprocessing.Event())
    with Pool(2, keep, given) as pool:
        for start in (0, 2):
            result = pool.map_async(work, [start, start + 1])
            given[3].set()
            result.get()
            ours, theirs = multiprocessing.Pipe()
            ours.send(start)
            pool.apply(answer, [theirs])
            print(ours.recv(), sorted([given[2].get(), given[2].get()]))
    print(given[1].value, {name: array.tolist() for name, array in arrays.items()})


main()
arrays.clear()
block.unlink()
