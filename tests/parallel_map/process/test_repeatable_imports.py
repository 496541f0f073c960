"""A kernel is forked only if its modules' imports give the same results in every process."""

import subprocess
import sys

import pytest
from helpers_skips import needs

from parallelz.parallel_map.kernel.guesses import _REPEATABLE

pytestmark = [pytest.mark.process, pytest.mark.linux(reason="only Linux forks a kernel")]

# What modules of users compute at their top, by the entry that lets it pass.
STANDARD = {
    "abc": "abc.abstractmethod(lambda: 0).__isabstractmethod__",
    "argparse": "argparse.ArgumentParser(prog='fit').prog",
    "array": "array.array('d', [1])",
    "builtins": "builtins.len('a')",
    "cmath": "cmath.sqrt(-1)",
    "collections": "collections.Counter('aab')",
    "copy": "copy.deepcopy([[1]])",
    "csv": "[*csv.reader(['a,b'])]",
    "dataclasses": "dataclasses.make_dataclass('Star', ['mass'])(1)",
    "datetime": "datetime.date(2000, 1, 1)",
    "decimal": "decimal.Decimal('0.1')",
    "enum": "enum.Enum('Band', 'U B V').U",
    "fractions": "fractions.Fraction(1, 3)",
    "functools": "functools.partial(pow, 2)",
    "glob": "glob.glob('*.py')",
    "itertools": "[*itertools.product('ab', repeat=2)]",
    "json": "json.loads('[1]')",
    "logging": "logging.getLogger('fit')",
    "math": "math.sqrt(2)",
    "multiprocessing.cpu_count": "multiprocessing.cpu_count()",
    "operator": "operator.itemgetter(0)",
    "os.cpu_count": "os.cpu_count()",
    "os.environ": "os.environ.get('DATA')",
    "os.getcwd": "os.getcwd()",
    "os.getenv": "os.getenv('DATA')",
    "os.listdir": "os.listdir(os.curdir)",
    "os.makedirs": "os.makedirs(os.curdir, exist_ok=True)",
    "os.path": "os.path.dirname(__file__)",
    "pathlib": "pathlib.Path('data')",
    "pickle": "pickle.loads(b'K\\x01.')",
    "posixpath": "join('data', 'stars.csv')",
    "random": "random.seed(1)",
    "re": "re.compile('a+')",
    "statistics": "statistics.mean([1, 2])",
    "string": "string.Template('$name').template",
    "struct": "struct.calcsize('d')",
    "sys": "sys.path.append('lib')",
    "textwrap": "textwrap.dedent(' a')",
    "thread.lock": "bool(Lock())",
    "threading.Lock": "bool(threading.Lock())",
    "threading.RLock": "bool(threading.RLock())",
    "threading.local": "vars(threading.local())",
    "tomllib": "tomllib.loads('rate = 1')",
    "types": "types.SimpleNamespace(rate=1)",
    "typing": "typing.TypeVar('T')",
    "warnings": "warnings.simplefilter('ignore')",
}
INSTALLED = {
    "astropy": "astropy.units.Unit('km')",
    "httpx": "httpx.Client().timeout",
    "matplotlib": "matplotlib.use('Agg')",
    "networkx": "[*networkx.path_graph(3).edges]",
    "numba": "numba.njit(lambda x: x).__name__",
    "numpy": "numpy.linspace(0, 1, 3)",
    "pandas": "pandas.Series([1, 2])",
    "parallelz": "parallelz.Cache('results').directory",
    "pydantic": "pydantic.Field(default=1).default",
    "requests": "requests.Session().headers",
    "scipy": "scipy.special.gamma(5)",
    "seaborn": "seaborn.color_palette('deep')",
    "sklearn": "sklearn.set_config(assume_finite=True)",
    "sympy": "sympy.symbols('x y')",
    "torch": "torch.device('cpu')",
    "xarray": "xarray.DataArray([1, 2])",
    "yaml": "yaml.safe_load('rate: 1')",
}
SCRIPT = """
from parallelz.parallel_map.kernel.guesses import value_of_one_process
import settings
print(value_of_one_process(abs) or "forks", settings.VALUES)
"""


def assert_repeatable(folder, imports, calls):
    (folder / "script.py").write_text(SCRIPT)
    (folder / "settings.py").write_text(f"{imports}\nVALUES = [{', '.join(calls)}]\n")
    command = [sys.executable, "-B", "script.py"]
    first, second = (subprocess.check_output(command, cwd=folder, text=True) for _ in range(2))
    assert first.startswith("forks ")
    assert first == second


def test_each_entry_has_an_example():
    assert {each.removesuffix(".") for each in _REPEATABLE} == {*STANDARD, *INSTALLED}


def test_calls_of_the_standard_library(tmp_path):
    modules = {each.partition(".")[0] for each in STANDARD} - {"thread"}
    imports = (
        f"import {', '.join(modules)}; from os.path import join; from threading import Lock"
    )
    assert_repeatable(tmp_path, imports, STANDARD.values())


@pytest.mark.slow
@pytest.mark.parametrize("package", INSTALLED)
def test_calls_of_a_library(tmp_path, package):
    needs(package)
    module = "astropy.units" if package == "astropy" else package
    assert_repeatable(tmp_path, f"import {module}", [INSTALLED[package]])
