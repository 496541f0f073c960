"""The files that tasks leave open, and the output of Fortran, end as they do after a loop."""

from __future__ import annotations

import gzip
import subprocess
import sys
import tarfile
import zipfile

import pytest
from helpers_projects import output_of, run_project
from helpers_skips import needs

import parallelz

pytestmark = [
    pytest.mark.process,
    pytest.mark.linux(reason="elsewhere, workers exit as any Python does"),
]

ARCHIVES = """
import ctypes, functools, gzip, os, tarfile, zipfile, parallelz

@functools.cache
def outputs():
    libc, name = ctypes.CDLL(None), str(os.getpid())
    libc.fopen.restype = ctypes.c_void_p
    stream = ctypes.c_void_p(libc.fopen(f"{name}.c".encode(), b"w"))
    return (
        gzip.open(f"{name}.gz", "wt"),
        zipfile.ZipFile(f"{name}.zip", "w"),
        tarfile.open(f"{name}.tgz", "w:gz"),
        lambda text: libc.fputs(text.encode(), stream),
    )

def add(name):
    packed, archive, tar, put = outputs()
    packed.write(name)
    archive.writestr(name, "")
    tar.addfile(tarfile.TarInfo(name))
    put(name)
    return name

if __name__ == "__main__":
    parallelz.map(add, "abcd", n=2, progress=False, %s)
"""


def names_in(path):
    if path.suffix == ".zip":
        with zipfile.ZipFile(path) as archive:
            return archive.namelist()
    if path.suffix == ".tgz":
        with tarfile.open(path) as tar:
            return tar.getnames()
    return (gzip.decompress if path.suffix == ".gz" else bytes)(path.read_bytes()).decode()


@pytest.mark.slow
@pytest.mark.parametrize(("options", "open_count"), [("", 0), ("", 70), ("retries=1", 0)])
def test_archives_and_streams_of_c_are_whole(tmp_path, options, open_count):
    start = f"import os; [os.open(__file__, os.O_RDONLY) for _ in range({open_count})]"
    output_of(tmp_path, start + ARCHIVES % options)
    for suffix in "gz", "zip", "tgz", "c":
        found = (name for path in tmp_path.glob(f"*.{suffix}") for name in names_in(path))
        assert sorted(found) == [*"abcd"], suffix


@pytest.mark.slow
def test_new_processes_flush_the_streams_of_c(tmp_path):
    assert run_project(tmp_path, ARCHIVES % "context='spawn'").returncode == 0
    assert sorted("".join(map(names_in, tmp_path.glob("*.c")))) == [*"abcd"]


@pytest.mark.slow
def test_an_hdf5_file_is_whole_even_if_only_its_group_is_kept(tmp_path):
    h5py = pytest.importorskip("h5py")
    script = """
        import functools, h5py, parallelz
        group = functools.cache(lambda: h5py.File("fits.h5", "w").create_group("fits"))
        parallelz.map(lambda k: group().create_dataset(k, data=[1]).size, "ab", n=1)
    """
    output_of(tmp_path, script)
    with h5py.File(tmp_path / "fits.h5") as file:
        assert [*file["fits"]] == ["a", "b"]


ONE_ARCHIVE = """
import functools, glob, os, time, zipfile, parallelz

@functools.cache
def archive():
    return zipfile.ZipFile("all.zip", "w")

def add(name):
    archive()
    open(f"{name}.began", "w").close()
    while len(glob.glob("*.began")) < 2:
        time.sleep(0.01)
    archive().writestr(name, "")
    return name

if __name__ == "__main__":
    parallelz.map(add, "ab", n=2, progress=False, %s)
"""


@pytest.mark.slow
@pytest.mark.parametrize("options", ["", "retries=1"])
def test_one_archive_of_several_workers_gets_a_warning(tmp_path, options):
    said = run_project(tmp_path, ONE_ARCHIVE % options).stderr
    assert said.count("several workers have kept the file") == 1, said


@pytest.mark.slow
def test_workers_may_keep_a_file_to_read_it_or_to_fill_their_parts(tmp_path):
    script = """
        import functools, glob, pathlib, time, zipfile, parallelz

        @functools.cache
        def files():
            return zipfile.ZipFile("in.zip", "a"), open("out", "r+b")

        def copy(k):
            archive, out = files()
            pathlib.Path(f"{k}.began").touch()
            while len(glob.glob("*.began")) < 2:
                time.sleep(0.01)
            out.seek(k)
            return out.write(archive.read("x"))

        with zipfile.ZipFile("in.zip", "w") as archive:
            archive.writestr("x", "x")
        pathlib.Path("out").write_bytes(b"...")
        parallelz.map(copy, range(2), n=2, progress=False)
    """
    assert run_project(tmp_path, script).stderr == ""
    assert (tmp_path / "out").read_bytes() == b"xx."


@pytest.mark.slow
def test_a_file_that_a_module_opens_for_the_program_gets_no_warning(tmp_path):
    script = """
        import lab, parallelz
        lab.log.write(str(parallelz.map(lab.fit, [1, 2], n=2, context="spawn", progress=False)))
        lab.log.close()
    """
    lab = """
        log = open("log", "w")
        log.write("fits: ")
        def fit(k): return k
    """
    assert run_project(tmp_path, script, lab=lab).stderr == ""
    assert names_in(tmp_path / "log") == "fits: [1, 2]"


@pytest.mark.forks
def test_an_archive_of_a_failed_attempt_spares_the_file_of_its_retry(tmp_path):
    kept, path = [], tmp_path / "fit.zip"

    def write(is_retry):
        archive = zipfile.ZipFile(path, "w")
        archive.writestr("fit", "x" * (1000 if is_retry else 10))
        archive.close() if is_retry else kept.append(archive)
        return len(kept)

    parallelz.map(write, [False, True], n=1, progress=False)
    with zipfile.ZipFile(path) as archive:
        assert archive.read("fit") == b"x" * 1000


IN_CYCLES = """
import gc, os, pathlib, parallelz, pyarrow as pa, pyarrow.parquet as pq

class Run:
    def __init__(self, name, count):
        gc.disable()
        self.writer, self.me = pq.ParquetWriter(name, pa.schema([("x", pa.int64())])), self
        self.writer.write_table(pa.table({"x": range(count)}))

class Owner:
    def __init__(self, name):
        self.path, self.me = pathlib.Path(f"{name}.txt"), self
        self.path.touch()
    def __del__(self):
        self.path.unlink(missing_ok=True)

def leave(name):
    Run(name, 3)
    return Owner(name)

def fail_once(name):
    if not os.path.exists(name):
        Run(name, 1)
        raise OSError
    Run(name, 1000).writer.close()

owners = parallelz.map(leave, ["forked"], progress=False)
# The first item's imports make the engine collect its garbage anyway.
owners += parallelz.map(leave, ["first", "new"], n=1, context="spawn", progress=False)[1:]
parallelz.map(fail_once, ["retried"], retries=1, context="spawn", progress=False)
print([each.path.exists() for each in owners])
print([pq.read_table(name)["x"].to_pylist()[-1] for name in ("forked", "new", "retried")])
"""


@pytest.mark.slow
def test_writers_in_garbage_are_closed_without_harm_to_results_and_retries(tmp_path):
    needs("pyarrow")
    assert output_of(tmp_path, IN_CYCLES) == "[True, True]\n[2, 2, 999]"


@pytest.mark.slow
def test_netcdf_files_that_tasks_do_not_close_have_their_data(tmp_path):
    needs("netCDF4")
    script = """
        import netCDF4, parallelz
        def convert(name):
            data = netCDF4.Dataset(name, "w", format=name.partition(" ")[0])
            data.createDimension("time", None)
            data.createVariable("rain", "f8", ("time",))[:] = [1, 2, 3]
        names = []
        for form in "NETCDF4", "NETCDF3_CLASSIC":
            for context in None, "spawn":
                names += (f"{form} {context} {day}" for day in range(2))
                parallelz.map(convert, names[-2:], n=1, context=context, progress=False)
        print([netCDF4.Dataset(name)["rain"][:].tolist() for name in names])
    """
    assert output_of(tmp_path, script) == str([[1.0, 2.0, 3.0]] * 8)


@pytest.mark.slow
def test_a_close_that_fails_gets_a_warning(tmp_path):
    script = """
        import functools, gzip, os, resource, parallelz
        output = functools.cache(lambda: gzip.open("reads.gz", "wb"))
        def save(_):
            resource.setrlimit(resource.RLIMIT_FSIZE, (9000, resource.RLIM_INFINITY))
            return output().write(os.urandom(10_000))
        parallelz.map(save, [0], progress=False)
    """
    said = run_project(tmp_path, script).stderr
    assert "reads.gz', which a task left open, is lost: [Errno 27]" in said


FORTRAN = """
module units
  integer :: trace
end
subroutine begin() bind(c)
  use units
  open(newunit=trace, file="trace.log")
  write(trace, "(a)") "ready"
  open(10, file="model.log")
  write(10, "(a)") "ready"
  print "(a)", "banner"
end
subroutine solve(k) bind(c)
  integer(4), value :: k
  integer :: unit
  character(9) :: text
  open(newunit=unit, file="new." // achar(48 + k))
  write(text, "(i0)") k  ! this leaves a unit without a file
  write(unit, *) text
  write(20 + k, *) k
  print *, k
end
subroutine note(k) bind(c)
  use units
  integer(4), value :: k
  write(trace, *) k
  write(10, *) k
end
subroutine report(f) bind(c)
  interface
    integer(4) function f() bind(c)
    end
  end interface
  print *, "sum", f()
end
"""

STUDY = """
import ctypes, functools, parallelz

@functools.cache
def model():
    return ctypes.CDLL(%r)

def solve(k):
    model().solve(k)
    return 1 / (9 - k)

def note(k):
    model().note(k)
    return k

run = functools.partial(parallelz.map, n=2, progress=False)
if __name__ == "__main__":
    model().begin()
    %s
"""


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    path = tmp_path_factory.mktemp("fortran") / "model.so"
    command = ["gfortran", "-xf95", "-ffree-form", "-", "-shared", "-fPIC", "-o", path]
    try:
        subprocess.run(command, input=FORTRAN, text=True, check=True, cwd=path.parent)
    except FileNotFoundError:
        pytest.skip("gfortran is not installed")
    return str(path)


@pytest.fixture
def study(library, tmp_path):
    """Return a function that runs a line as in ``python study.py > log``."""

    def run(line):
        (tmp_path / "study.py").write_text(STUDY % (library, line), "utf-8")
        with (tmp_path / "log").open("wb") as log:
            done = subprocess.run(
                [sys.executable, "study.py"],
                cwd=tmp_path,
                stdout=log,
                stderr=subprocess.PIPE,
                text=True,
                timeout=200,
                check=False,
            )
        for name in "model.log", "trace.log":
            assert (tmp_path / name).read_text("utf-8") == "ready\n"
        return sorted((tmp_path / "log").read_text("utf-8").split()), done.stderr

    return run


def units_in(folder):
    names = [name for k in range(4) for name in (f"fort.{20 + k}", f"new.{k}")]
    return "".join((folder / name).read_text("utf-8").strip() for name in names)


@pytest.mark.slow
@pytest.mark.parametrize("options", ["", "retries=1", "context='spawn'"])
def test_fortran_prints_and_writes_everything_once(study, tmp_path, options):
    assert study(f"run(solve, range(4), {options})") == ([*"0123", "banner"], "")
    assert units_in(tmp_path) == "00112233"


@pytest.mark.slow
def test_engines_write_the_files_of_fortran_when_they_exit(study, tmp_path):
    study("with parallelz.using(n=1): run(solve, range(4))")
    assert units_in(tmp_path) == "00112233"


@pytest.mark.slow
def test_what_fortran_has_printed_before_an_error_appears(study):
    printed, said = study("run(solve, [9])")
    assert (printed, "ZeroDivisionError" in said) == (["9", "banner"], True)


@pytest.mark.slow
def test_a_map_may_run_inside_a_print_of_fortran(study):
    line = "model().report(ctypes.CFUNCTYPE(ctypes.c_int)(lambda: sum(run(abs, range(4)))))"
    assert study(line) == (["6", "banner", "sum"], "")


@pytest.mark.slow
def test_writes_to_a_unit_of_the_program_get_a_warning(study):
    printed, said = study("print(*run(note, range(2)))")
    assert printed == ["0", "1", "banner"]
    for name in "model.log", "trace.log":
        assert said.count(f"{name}', which your program has open") == 1
