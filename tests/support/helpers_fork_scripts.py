"""More rows for `test_map_like_a_loop`, about what only forks can do or get wrong."""

from helpers_map_scripts import LOST, Error, Row, Warns

LIBRARIES = {
    "four_threads_of_openmp_and_highs": Row(
        """
        import ctypes, sqlite3, warnings
        from scipy.optimize import linprog
        openmp, database = ctypes.CDLL("libgomp.so.1"), sqlite3.connect(":memory:")
        warnings.filterwarnings("ignore", "Unrecognized options")

        def solve(demand):
            team = []
            region = ctypes.CFUNCTYPE(None, ctypes.c_void_p)(team.append)
            openmp.GOMP_parallel(region, None, 4, 0)
            bounds = database.execute("SELECT -?", [demand]).fetchone()
            return len(team), linprog([1, 1], [[-1, -2]], bounds, options={"threads": 4}).fun

        openmp.omp_set_num_threads(3)
        result = solve(2), each(solve, [4, 6]), solve(8), openmp.omp_get_max_threads()
        """,
        needs="scipy",
    ),
    "library_that_prevents_forks": Row(
        """
        import polars, sqlite3
        polars.LazyFrame({"a": range(10**5)}).group_by("a").len().collect()
        database = sqlite3.connect(":memory:")
        look_up = lambda k: database.execute("SELECT ?", [k]).fetchone()
        (error,) = each(look_up, [1], return_exceptions=True)
        assert IS_LOOP or "polars" in error.__notes__[-1]
        result = each(look_up, [1])
        """,
        forks=Error("are not forks of your program, because polars"),
        needs="polars",
    ),
    "import_in_another_thread": Row(
        """
        import importlib, threading, parallelz.parallel_map.map
        Path("tables.py").write_text("import sys, time; sys.begun.set(); time.sleep(2); g = 9")
        sys.path_importer_cache.clear()
        sys.begun = threading.Event()
        threading.Thread(target=__import__, args=["tables"]).start()
        sys.begun.wait()
        result = each(lambda name: importlib.import_module(name).g, ["tables"])
        """
    ),
    "import_that_never_ends": Row(
        """
        import importlib, threading
        from parallelz.system.processes import running_imports
        running_imports.STALL_MAX_S = 0.1
        Path("app.py").write_text("import sys, time; g = 9; sys.begun.set(); time.sleep(999)")
        sys.path_importer_cache.clear()
        sys.begun = threading.Event()
        threading.Thread(target=__import__, args=["app"], daemon=True).start()
        sys.begun.wait()
        result = [9] if IS_LOOP else each(lambda k: importlib.import_module(k).g, ["app"])
        """
    ),
    "first_maps_in_threads": Row(
        """
        from concurrent.futures import ThreadPoolExecutor
        with ThreadPoolExecutor(3) as threads:
            result = list(threads.map(lambda k: each(lambda x: k * x, [2]), range(3)))
        """
    ),
    "recorded_warnings": Row(
        """
        import warnings
        with warnings.catch_warnings(record=True):
            result = each(lambda k: warnings.warn(f"fit {k} is poor"), [1])
        """,
        forks=Warns("UserWarning: fit 1 is poor"),
    ),
}

WAITS = {
    "items_after_a_stuck_one": Row(
        """
        import threading
        threading.Thread(target=threading.Event().wait, daemon=True).start()
        wait = lambda k: k or IS_LOOP or threading.Event().wait()
        stuck, *result = each(wait, range(3), n=1, return_exceptions=True)
        assert IS_LOOP or "waits for a thread" in str(stuck)
        """
    ),
    "wait_for_a_signal": Row(
        """
        import signal, threading
        threading.Thread(target=threading.Event().wait, daemon=True).start()

        def expose(seconds):
            done = threading.Event()
            signal.signal(signal.SIGALRM, lambda *_: done.set())
            signal.setitimer(signal.ITIMER_REAL, seconds)
            return done.wait()

        result = each(expose, [0.5 if IS_LOOP else 3.5])
        """
    ),
    "file_that_the_script_has_locked": Row(
        """
        from fcntl import LOCK_EX, LOCK_UN, flock
        Path("count").write_text("0")
        guard = open("count")
        flock(guard, LOCK_EX)

        def count(number):
            flock(guard, LOCK_EX)
            Path("count").write_text(str(int(Path("count").read_text()) + 1))
            number % 2 or flock(guard, LOCK_UN)

        each(count, range(200))
        result = Path("count").read_text()
        """
    ),
}

BOTH_WORKERS = """
        def meet(number):
            Path(f"begun{number}").touch()
            while not (IS_LOOP or Path(f"begun{1 - number}").exists()):
                time.sleep(0.01)
            return number
"""

C_FILE = """
        import ctypes
        libc = ctypes.CDLL(None)
        libc.fopen.restype = ctypes.c_void_p
        table = ctypes.c_void_p(libc.fopen(b"table", b"a"))
        libc.fputs(b"header", table)
"""

WRITES = {
    "rows_of_two_workers": Row(
        BOTH_WORKERS
        + """
        with open("rows", "w") as rows:
            result = each(lambda k: print(meet(k), file=rows), range(2))
        """,
        forks=Warns("rows', so the lines may not be in the order"),
    ),
    "writes_that_need_no_warning": Row(
        BOTH_WORKERS
        + C_FILE
        + """
        import logging, queue
        logging.basicConfig(filename="log")
        files, spares = [open(name, "w") for name in "ab"], queue.Queue()

        def save(number):
            logging.warning(meet(number))
            print(number, file=files[number])
            spares.put(1), spares.put(2), spares.get()

        each(save, range(2))
        files[0].close(), files[1].close(), libc.fclose(table)
        result = [sorted(Path(k).read_text().split()) for k in ("a", "b", "log", "table")]
        """
    ),
    "file_of_a_c_library": Row(
        C_FILE
        + """
        result = each(lambda _: libc.fputs(b"row", table), [1])
        """,
        forks=LOST,
    ),
    "queue_inside_a_writer": Row(
        """
        import queue, types
        board = types.SimpleNamespace(add=queue.Queue().put_nowait)
        result = each(lambda score: board.add(score) or score, [1])
        """,
        forks=Warns("put data into a queue"),
    ),
    "programs_print_to_a_bare_descriptor": Row(
        BOTH_WORKERS
        + """
        import tempfile
        fd, path = tempfile.mkstemp(dir=".")
        os.write(fd, b"header ")
        each(lambda k: subprocess.call(["echo", str(meet(k))], stdout=fd), range(2))
        result = sorted(Path(path).read_text().split())
        """
    ),
    "each_task_closes_a_compressed_file": Row(
        """
        import bz2, gzip, lzma
        kinds = gzip, bz2, lzma
        files = [kind.open(kind.__name__, "wt") for kind in kinds]
        print("header", file=files[0])

        def save(number):
            with files[number] as file:
                print(*range(3000 * number), "end", file=file)

        each(save, range(3))
        assert all(file.closed for file in files)
        files.clear()
        result = [kind.open(kind.__name__).read() for kind in kinds]
        """
    ),
    "exit_handler_that_deletes_results": Row(
        """
        import atexit

        def save(name):
            Path(name).touch()
            atexit.register(os.remove, name)
            return name

        result = each(save, ["spectrum"])
        """,
        forks=Warns("atexit handler, which has deleted files.*Pool"),
    ),
    "warnings_in_a_loop_of_maps": Row(
        """
        import warnings
        each(abs, [1, 2])  # its imports may add filters
        with warnings.catch_warnings(record=True, action="default") as shown:
            for _ in range(3):
                warnings.warn("once")
                each(abs, [1, 2])
        result = len(shown)
        """
    ),
    "file_that_became_read_only": Row(
        """
        import ctypes
        header, none = (ctypes.c_uint32 * 2)(0x20080522), (ctypes.c_uint32 * 6)()
        ctypes.CDLL(None).capset(header, none)  # so that permissions bind root, too
        with open("data", "w+b") as data:
            data.write(bytes(range(9)))
            os.chmod("data", 0o444)
            result = each(lambda k: (data.seek(k), data.read(1)), range(9))
        """
    ),
}

FORK_ROWS = LIBRARIES | WAITS | WRITES

PLOTS = """
import matplotlib.pyplot as plt
plt.switch_backend("TkAgg")
overview = plt.figure()

def draw(slope):
    plt.figure()
    plt.plot([0, slope])
    plt.savefig(f"{slope}.png")
    plt.close()
    assert plt.gcf() is overview
    overview.add_subplot()
    overview.savefig(f"overview{slope}.png")

draw(0), each(draw, [1]), draw(2)
result = len([*Path().glob("*.png")]), plt.get_backend().lower()
"""
