"""Short scripts that first use a library, and then map: the table of `test_map_like_a_loop`.

Each calls ``each(f, items)``, which is a plain loop or `parallelz.map`, and sets `result`. That
must be the same, without any warning, unless the row names an error or a warning instead.
"""

from typing import NamedTuple


class Error(NamedTuple):
    pattern: str


class Warns(NamedTuple):
    pattern: str


class Row(NamedTuple):
    script: str
    forks: Error | Warns | None = None
    spawn: Error | Warns | None = None
    needs: str = ""  # the modules that the extra `test` lacks
    is_portable: bool = True


NOT_SENT = Error("pickle|be sent|not sent|only in forks")
OWN_COPY = Warns("returns nothing, and changes 'found'")
DAMAGE = Warns("or damaged")
LOST = Error("UnsafeMap: .* Their data is lost")
NO_ARCHIVES = Error("cannot write to a compressed file or an archive")
CONNECT = Error("(?s)BrokenPipeError.*connect inside the function")

READING = {
    "binary_file": Row(
        """
        Path("frames").write_bytes(b"".join(bytes([k]) * 20_000 for k in range(40)))
        frames = open("frames", "rb")
        frames.read(30_000)

        def brightness(number):
            frames.seek(number * 20_000)
            time.sleep(0.005)
            return sum(frames.read(20_000))

        result = each(brightness, range(40))
        assert IS_LOOP or frames.read(10_001)[-2:] == bytes([1, 2])
        """,
        spawn=NOT_SENT,
    ),
    "temporary_text_file": Row(
        """
        import tempfile
        table = tempfile.NamedTemporaryFile("w+", newline="")
        table.seek(0)
        table.writelines(f"{k:9999}\\n" for k in range(40))

        def look_up(number):
            table.seek(number * 10_000)
            time.sleep(0.005)
            return int(table.readline())

        result = each(look_up, range(40))
        """,
        spawn=NOT_SENT,
    ),
    "npz": Row(
        """
        import numpy as np
        np.savez("rows.npz", *np.arange(2e6).reshape(200, -1))
        rows = np.load("rows.npz")
        result = each(lambda name: rows[name].sum(), rows.files)
        """,
        spawn=NOT_SENT,
    ),
    "members_of_archives": Row(
        """
        import tarfile, zipfile
        with zipfile.ZipFile("a.zip", "w") as zipped, tarfile.open("a.tgz", "w:gz") as tarred:
            for name in "abcdefgh":
                Path(name).write_text(name * 50_000)
                zipped.write(name)
                tarred.add(name)
        zipped, tarred = zipfile.ZipFile("a.zip"), tarfile.open("a.tgz")
        result = each(lambda member: sum(zipped.read(member)), zipped.infolist())
        result += each(lambda k: sum(tarred.extractfile(k).read()), tarred.getmembers())
        """,
        spawn=NOT_SENT,
    ),
    "netcdf_read_and_save_later": Row(
        """
        import netCDF4
        with netCDF4.Dataset("rain.nc", "w") as data:
            data.createDimension("day", 6)
            data.createVariable("rain", float, "day")[:] = range(6)
            twice = data.createVariable("twice", float, "day")
            twice[:] = each(lambda day: 2 * float(data["rain"][day]), range(6))
        result = netCDF4.Dataset("rain.nc")["twice"][:]
        """,
        spawn=NOT_SENT,
        needs="netCDF4",
    ),
    "next_line": Row(
        """
        Path("names").write_text("a\\nb\\nc\\nd\\n")
        names = open("names")
        result = each(lambda _: next(names), range(4))
        """,
        forks=Warns("read the same data twice"),
        spawn=Warns("read the same data twice"),
    ),
    "xarray_netcdf3": Row(
        """
        import numpy as np, xarray
        rain = xarray.Dataset({"rain": (("day", "place"), np.arange(5e5).reshape(100, -1))})
        rain.to_netcdf("rain.nc", format="NETCDF3_64BIT", engine="netcdf4")
        weather = xarray.open_dataset("rain.nc")

        def mean_of(day):
            time.sleep(0.005)
            return float(weather.rain.isel(day=day).mean())

        result = each(mean_of, range(100))
        """,
        needs="netCDF4",
    ),
    "pillow_frames": Row(
        """
        from PIL import Image
        first, *others = (Image.new("L", (300, 300), k) for k in range(40))
        first.save("stack.tif", save_all=True, append_images=others, compression="tiff_lzw")
        stack = Image.open("stack.tif")

        def brightness(number):
            stack.seek(number)
            time.sleep(0.005)
            return stack.getextrema()

        result = each(brightness, range(40))
        """,
        spawn=Error("AttributeError|EOFError"),  # Pillow pickles a single frame
    ),
    "h5py_read_and_save_later": Row(
        """
        import h5py, numpy as np
        with h5py.File("run.h5", "w") as run:
            run["frames"] = np.arange(4e5).reshape(40, -1)
            run["means"] = each(lambda k: run["frames"][k].mean(), range(40))
        result = list(h5py.File("run.h5")["means"])
        """,
        spawn=NOT_SENT,
        needs="h5py",
    ),
}

IN_ANY_ORDER = """
        import warnings
        warnings.filterwarnings("ignore", "several workers wrote")
"""

WRITING = {
    "csv_rows": Row(
        IN_ANY_ORDER
        + """
        import csv, gc
        with open("table.csv", "w", newline="", encoding="utf-8-sig") as table:
            writer = csv.writer(table)
            gc.freeze()
            each(lambda k: writer.writerow([k, k * k]), range(3000))
            writer.writerow(["second", "part"])
            each(lambda k: print(k, file=table, flush=True), range(10))
        result = sorted(Path("table.csv").read_text("utf-8-sig").splitlines())
        """,
        spawn=NOT_SENT,
    ),
    "records_of_long_lines": Row(
        IN_ANY_ORDER
        + """
        def save(number):
            print(f">gene{number}", end=" ", file=genes, flush=True)
            print(*[number] * 9000, file=genes)
            time.sleep(0.005)
            print(*[number] * 9000, file=genes)

        with open("genes", "w+") as genes:
            each(save, range(30))
            genes.seek(0)
            result = sorted(genes.read().split(">"))
        """,
        spawn=DAMAGE,
    ),
    "lines_of_a_busy_thread": Row(
        IN_ANY_ORDER
        + """
        import threading

        def monitor():
            for count in range(100_000):
                log.write(f"monitor {count}\\n")
                count % 3 or log.flush()

        with open("log", "w") as log:
            import parallelz.parallel_map.map  # so that the thread outlasts the start
            (thread := threading.Thread(target=monitor)).start()
            IS_LOOP and thread.join()  # text files are not safe for two threads
            try:
                each(lambda k: log.write(f"task {k}\\n"), range(100))
            finally:
                thread.join()
        result = sorted(Path("log").read_text().splitlines())
        """,
        spawn=NOT_SENT,
    ),
    "log_of_programs": Row(
        """
        with open("log", "wb") as log:
            each(lambda k: subprocess.call(["echo", str(k)], stdout=log), range(20))
        result = sorted(Path("log").read_text().split())
        """,
        spawn=NOT_SENT,
        is_portable=False,
    ),
    "lines_into_a_pipe": Row(
        IN_ANY_ORDER
        + """
        pipe = subprocess.PIPE
        with subprocess.Popen("sort > out", shell=True, stdin=pipe, text=True) as sort:
            print("header", file=sort.stdin)
            each(lambda k: print(f"{k} " * 50_000, file=sort.stdin), range(20))
        result = Path("out").read_text()
        """,
        spawn=NOT_SENT,
        is_portable=False,
    ),
    "file_of_each_worker": Row(
        """
        import functools

        @functools.cache
        def part():
            return open(f"part{os.getpid()}", "w")

        each(lambda k: print(k, file=part()), range(20))
        part().close()
        result = sorted(k for path in Path().glob("part*") for k in path.read_text().split())
        """
    ),
    "gzip": Row(
        """
        import gzip
        with gzip.open("lines.gz", "wt") as lines:
            print("header", file=lines)
            result = each(lambda k: print(k, file=lines), range(4))
        """,
        forks=NO_ARCHIVES,
        spawn=NOT_SENT,
    ),
    "zip": Row(
        """
        import zipfile
        with zipfile.ZipFile("parts.zip", "w") as parts:
            result = each(lambda k: parts.writestr(str(k), "done"), range(4))
        """,
        forks=NO_ARCHIVES,
        spawn=NOT_SENT,
    ),
    "archives_that_tasks_leave_alone": Row(
        """
        import gzip, zipfile
        with gzip.open("a.gz", "wt") as lines, zipfile.ZipFile("a.zip", "w") as parts:
            print("header", file=lines)
            parts.writestr("header", "first")
            print(each(abs, range(4)), file=lines)
        result = gzip.open("a.gz").read(), zipfile.ZipFile("a.zip").read("header")
        """
    ),
    "binary_records": Row(
        """
        import pickle
        with open("records", "wb") as records:
            result = each(lambda k: pickle.dump(k, records), range(4))
        """,
        forks=DAMAGE,
        spawn=NOT_SENT,
    ),
    "h5py_rows": Row(
        """
        import h5py
        rows = h5py.File("run.h5", "w").create_dataset("rows", (4, 3), float, chunks=(4, 3))

        def save(out, number):
            out[number] = number
            return number

        result = each(lambda number: save(rows, number), range(4))
        """,
        forks=LOST,
        spawn=NOT_SENT,
        needs="h5py",
    ),
    "h5py_datasets": Row(
        """
        import h5py
        with h5py.File("run.h5", "w") as run:
            result = each(lambda k: run.create_dataset(str(k), data=[k]).size, range(4))
        """,
        forks=LOST,
        spawn=NOT_SENT,
        needs="h5py",
    ),
    "shelf": Row(
        """
        import dbm.dumb, shelve

        def save(name):
            shelf[name] = 1

        with shelve.Shelf(dbm.dumb.open("fits")) as shelf:
            result = each(save, "a")
        """,
        forks=DAMAGE,
        spawn=DAMAGE,
    ),
    "pdf_pages": Row(
        """
        from matplotlib.backends.backend_pdf import PdfPages
        from matplotlib.figure import Figure
        with PdfPages("plots.pdf") as pages:
            result = each(lambda _: pages.savefig(Figure()), range(2))
        """,
        forks=DAMAGE,
        spawn=DAMAGE,
    ),
    "sqlite_without_commit": Row(
        """
        import sqlite3
        with sqlite3.connect("fits.db") as fits:
            fits.execute("CREATE TABLE fits (k)")
            fits.execute("INSERT INTO fits VALUES (-1)")
            insert = "INSERT INTO fits VALUES (?)"
            result = each(lambda k: fits.execute(insert, [k]).rowcount, [1, 2])
        """,
        forks=Error("UnsafeMap: .* without a commit"),
        spawn=NOT_SENT,
    ),
    "sqlite_of_each_task": Row(
        """
        import contextlib, sqlite3
        fits = sqlite3.connect("fits.db")
        fits.execute("CREATE TABLE fits (k)")

        def save(number):
            with contextlib.closing(sqlite3.connect("fits.db", timeout=60)) as own, own:
                own.execute("INSERT INTO fits VALUES (?)", [number])

        each(save, range(6))
        result = sorted(fits.execute("SELECT * FROM fits"))
        """
    ),
}

ECHO = """
        import multiprocessing, socket, threading
        server = socket.create_server(("127.0.0.1", 0))
        line = socket.create_connection(server.getsockname())

        def echo(peer):
            while data := peer.recv(1):
                peer.send(data)

        def ask(number):
            line.send(bytes([number]))
            return line.recv(1)[0]

        threading.Thread(target=echo, args=[server.accept()[0]], daemon=True).start()
        lock = multiprocessing.get_context("spawn").Lock()
"""

CONNECTIONS = {
    "httpx": Row(
        """
        import http.server, httpx, threading

        class Catalogue(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_GET(self):
                self.send_response_only(200)
                self.send_header("Content-Length", "0")
                self.send_header("Answer", f"{self.path} {self.client_address[1]}")
                self.end_headers()

        def look_up(star):
            return *client.get(f"{address}/{star}").headers["Answer"].split(), os.getpid()

        server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Catalogue)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        address = f"http://127.0.0.1:{server.server_port}"
        limits = httpx.Limits(keepalive_expiry=None)
        client = httpx.Client(trust_env=False, timeout=60, limits=limits)
        result, ports, pids = zip(look_up(0), *each(look_up, range(40)), look_up(1))
        assert len({*zip(ports, pids)}) == len({*ports}) == len({*pids})
        """,
        spawn=NOT_SENT,
    ),
    "socket": Row(
        ECHO
        + """
        result = each(ask, range(20))
        """,
        forks=CONNECT,
        spawn=NOT_SENT,
    ),
    "socket_with_a_caught_error": Row(
        ECHO
        + """
        def ask_or_skip(number):
            try:
                return ask(number)
            except Exception:
                return -1

        result = each(ask_or_skip, range(20))
        """,
        forks=Warns("the connection 'line' will fail"),
        spawn=Warns("workers lack the variable 'line'"),
    ),
    "socket_under_a_lock": Row(
        ECHO
        + """
        class Instrument:
            def __init__(self):
                self.lock = lock

            def measure(self, number):
                with self.lock:
                    return ask(number)

        instrument = Instrument()
        result = each(lambda number: instrument.measure(number), range(20))
        assert result == [*range(20)]
        """,
        forks=Warns("share your program's connections"),
        spawn=NOT_SENT,
    ),
    "socket_of_one_worker_or_by_request": Row(
        ECHO
        + """
        result = each(ask, range(5), n=1), each(lambda k: k and ask(k), [0, 7], context="fork")
        """,
        spawn=NOT_SENT,
    ),
    "dialogue_with_a_program": Row(
        """
        pipe = subprocess.PIPE
        solver = subprocess.Popen("cat", stdin=pipe, stdout=pipe, text=True)

        def solve(number):
            print(number, file=solver.stdin, flush=True)
            return int(solver.stdout.readline())

        try:
            result = each(solve, range(20))
        finally:
            if solve(99) != 99:
                os._exit(2)
        """,
        forks=CONNECT,
        spawn=NOT_SENT,
        is_portable=False,
    ),
    "queue_and_manager": Row(
        """
        import multiprocessing
        queue = multiprocessing.get_context("spawn").Queue()
        found = multiprocessing.get_context("fork").Manager().list([-1])

        def report(number):
            queue.put(number)
            found.append(number)

        each(report, range(10))
        result = sorted(found), sorted(queue.get() for _ in range(10))
        """,
        is_portable=False,
    ),
}

THREADS = {
    "dask": Row(
        """
        import dask.array
        field = dask.array.arange(8000, chunks=250).reshape(8, 1000)
        mean = field.mean().compute()
        result = each(lambda day: (field[day] - mean).sum().compute(), range(8))
        """,
        needs="dask",
    ),
    "thread_pools": Row(
        """
        import asyncio, concurrent.futures, multiprocessing.pool
        executor = concurrent.futures.ThreadPoolExecutor(2)
        pool, loop = multiprocessing.pool.ThreadPool(2), asyncio.new_event_loop()

        def total(count):
            loop.run_until_complete(asyncio.to_thread(time.sleep, 0.002))
            return sum(executor.map(abs, range(count))) + sum(pool.map(abs, range(count)))

        result = total(9), each(total, range(100))
        pool.close()
        loop.close()
        """,
        spawn=NOT_SENT,
    ),
    "joblib": Row(
        """
        from joblib import Parallel, delayed

        def total(count):
            return sum(Parallel(n_jobs=2)(delayed(abs)(k) for k in range(count)))

        result = total(5), each(total, [3, 4], n=1)
        """
    ),
    "background_loop": Row(
        """
        import asyncio, threading
        loop = asyncio.new_event_loop()
        threading.Thread(target=loop.run_forever, daemon=True).start()

        def fetch(number):
            return asyncio.run_coroutine_threadsafe(asyncio.sleep(0, number), loop).result()

        result = fetch(0), each(fetch, range(4))
        """,
        forks=Error('waits for a thread .* context="spawn"'),
        spawn=NOT_SENT,
    ),
    "long_wait_for_an_own_thread": Row(
        """
        import concurrent.futures, threading
        threading.Thread(target=threading.Event().wait, daemon=True).start()

        def download(seconds):
            with concurrent.futures.ThreadPoolExecutor() as threads:
                return threads.submit(time.sleep, seconds).result()

        result = each(download, [0 if IS_LOOP else 3.5])
        """
    ),
}

EFFECTS = {
    "log_handlers": Row(
        """
        import logging, logging.handlers as handlers, queue
        records = queue.Queue()
        listener = handlers.QueueListener(records, logging.FileHandler("queued.log"))
        listener.start()
        rotating = handlers.RotatingFileHandler("rotated.log", maxBytes=100, backupCount=99)
        plain = logging.FileHandler("plain.log", "w", delay=True)
        logging.basicConfig(handlers=[handlers.QueueHandler(records), rotating, plain])
        each(lambda k: logging.getLogger("fits").warning("star %d", k), range(30))
        listener.stop()
        result = sorted("".join(map(Path.read_text, Path().glob("*.log*"))).splitlines())
        assert len(result) == 90
        """
    ),
    "filled_list": Row(
        """
        def fit(number):
            Path(str(number)).write_text("done")
            found.append(number)

        found = []
        result = each(fit, range(4))
        """,
        forks=OWN_COPY,
        spawn=OWN_COPY,
    ),
    "filled_closure": Row(
        """
        def main():
            def count(word):
                found[word] = found.get(word, 0) + 1

            found = {}
            return each(count, "abab")

        result = main()
        """,
        forks=OWN_COPY,
        spawn=OWN_COPY,
    ),
    "filled_attribute": Row(
        """
        class Survey:
            def fit(self, star):
                self.found[star] = star**2
                print(self.found[star])

        survey = Survey()
        survey.found = {}
        result = each(survey.fit, range(4))
        """,
        forks=Warns("changes 'self.found'"),
        spawn=Warns("changes 'self.found'"),
    ),
    "sum_in_a_global": Row(
        """
        def add(number):
            global found
            found += number

        found = 0
        result = each(add, range(4))
        """,
        forks=OWN_COPY,
        spawn=OWN_COPY,
    ),
    "setting_behind_an_object": Row(
        """
        Path("bodies.py").write_text("g = 9.81\\nclass Body:\\n    def fall(self): return g")
        sys.path_importer_cache.clear()
        import parallelz, bodies
        bodies.g = 1.62
        result = each(lambda body: body.fall(), [bodies.Body(), bodies.Body()])
        """,
    ),
    "memo_and_memmap": Row(
        """
        import numpy as np
        known, squares = {}, np.memmap("squares", float, "w+", shape=8)

        def save(number):
            if number not in known:
                known[number] = number**2
            squares[number] = known[number]

        each(save, range(8))
        result = squares.tolist()
        """
    ),
}

ROWS = READING | WRITING | CONNECTIONS | THREADS | EFFECTS
