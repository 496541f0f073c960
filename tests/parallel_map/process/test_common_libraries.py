"""An ordinary function of each common library gives what its loop gives, also from the cache.

Each program defines `f`, and has a `SCALE` in its data or its code, where an edit must count.
"""

import json
import subprocess
import sys
import textwrap

import pytest
from helpers_skips import needs

pytestmark = [pytest.mark.process, pytest.mark.extended]

PROGRAMS = {
    "numpy": """
        import numpy as np
        matrix = np.eye(3) * SCALE + 1
        def f(k): return np.linalg.solve(matrix, np.full(3, k)).round(6)
        """,
    "scipy": """
        from scipy import interpolate, optimize
        curve = interpolate.CubicSpline([0, 1, 2, 3], [0, 1, 4, 9 * SCALE])
        def f(k): return round(optimize.brentq(lambda x: curve(x) - 4 - k, 2, 3), 6)
        """,
    "pandas": """
        import pandas as pd
        table = pd.DataFrame({"site": [*"abab"], "rain": [1, 2, 3, 4 * SCALE]})
        def f(k): return table.assign(rain=table.rain * k).groupby("site").mean()
        """,
    "polars": """
        import polars as pl
        table = pl.DataFrame({"site": [*"abab"], "rain": [1, 2, 3, 4 * SCALE]})
        def f(k): return table.group_by("site").agg(pl.col("rain").sum() * k).sort("site")
        """,
    "pyarrow": """
        import pyarrow as pa, pyarrow.compute as pc
        table = pa.table({"rain": [1, 2, 3, 4 * SCALE]})
        def f(k): return table.filter(pc.field("rain") > k)
        """,
    "duckdb": """
        import duckdb
        query = "select sum(range) * SCALE from range(?)"
        def f(k):
            with duckdb.connect() as database:
                return database.execute(query, [k + 2]).fetchall()
        """,
    "xarray": """
        import xarray as xr
        field = xr.DataArray([[1.0, 2.0], [3.0, 4.0 * SCALE]], dims=("day", "x"))
        def f(k): return (field * k).mean("day")
        """,
    "dask": """
        import dask.array as da
        field = da.arange(100, chunks=25) * SCALE
        def f(k): return (field + k).sum().compute()
        """,
    "netCDF4": """
        import netCDF4
        def f(k):
            with netCDF4.Dataset(f"{k}.nc", "w", diskless=True) as data:
                data.createDimension("day", 2)
                data.createVariable("rain", "f8", "day")[:] = [k, SCALE]
                return data["rain"][:].sum()
        """,
    "h5py": """
        import h5py, os
        if not os.path.exists("rain.h5"):
            with h5py.File("rain.h5", "w") as file:
                file["rain"] = range(9)
        def f(k):
            with h5py.File("rain.h5") as file:
                return file["rain"][k:] * SCALE
        """,
    "sqlalchemy": """
        import sqlalchemy as sa
        def f(k):
            engine = sa.create_engine("sqlite://", poolclass=sa.NullPool)
            with engine.connect() as database:
                return database.scalar(sa.select(sa.literal(k) * SCALE))
        """,
    "pydantic": """
        import pydantic
        class Trial(pydantic.BaseModel):
            number: int
            dose: float = SCALE
        def f(k): return Trial(number=str(k))
        """,
    "sklearn": """
        from sklearn.ensemble import HistGradientBoostingRegressor
        rows = [[x] for x in range(60)]
        model = HistGradientBoostingRegressor(max_iter=5, random_state=0)
        model.fit(rows, [x * SCALE for x in range(60)])
        def f(k): return model.predict([[20 * k]]).round(4)
        """,
    "statsmodels": """
        import pandas as pd, statsmodels.formula.api as smf
        table = pd.DataFrame({"x": range(6), "y": [1, 3, 2, 5, 4, 6 * SCALE]})
        def f(k): return smf.ols("y ~ x", table[k:]).fit().params.round(6)
        """,
    "lmfit": """
        import lmfit, numpy as np
        def line(x, slope=1.0): return SCALE * slope * x
        model, x = lmfit.Model(line), np.arange(5.0)
        def f(k): return round(model.fit(k * x, x=x).best_values["slope"], 4)
        """,
    "lightgbm": """
        import lightgbm, numpy as np
        rows = np.arange(60.0).reshape(-1, 1)
        model = lightgbm.LGBMRegressor(n_estimators=5, min_child_samples=5, verbose=-1)
        model.fit(rows, rows[:, 0] * SCALE)
        def f(k): return model.predict(rows[[20 * k - 1]]).round(4)
        """,
    "xgboost": """
        import numpy as np, xgboost
        rows = np.arange(60.0).reshape(-1, 1)
        model = xgboost.XGBRegressor(n_estimators=5).fit(rows, rows[:, 0] * SCALE)
        def f(k): return model.predict(rows[[20 * k - 1]]).round(3)
        """,
    "torch": """
        import torch
        model = torch.nn.Linear(2, 1, bias=False)
        torch.nn.init.constant_(model.weight, SCALE)
        def f(k):
            with torch.no_grad():
                return model(torch.full((2,), float(k)))
        """,
    "jax": """
        import jax, jax.numpy as jnp
        @jax.jit
        def energy(x): return SCALE * jnp.sum(x**2)
        def f(k): return jax.grad(energy)(jnp.arange(3.0) + k)
        """,
    "numba": """
        import numba
        @numba.njit
        def total(count):
            found = 0
            for number in range(count):
                found += SCALE * number
            return found
        def f(k): return total(10 * k)
        """,
    "numexpr": """
        import numexpr, numpy as np
        field = np.arange(5000.0) * SCALE
        def f(k): return numexpr.evaluate("x * k + 1", {"x": field, "k": k}).sum()
        """,
    "sympy": """
        import sympy
        x = sympy.Symbol("x")
        wave = sympy.sin(SCALE * x)
        def f(k): return sympy.diff(wave, x, k)
        """,
    "mpmath": """
        import mpmath
        def f(k):
            with mpmath.workdps(30):
                return mpmath.nstr(mpmath.zeta(k + SCALE), 25)
        """,
    "uncertainties": """
        from uncertainties import ufloat, umath
        length = ufloat(SCALE, 0.1)
        def f(k): return f"{umath.sqrt(length * k):.4f}"
        """,
    "pint": """
        import pint
        step = pint.Quantity(SCALE, "km")
        def f(k): return (k * step).to("m")
        """,
    "astropy": """
        from astropy import units
        from astropy.coordinates import SkyCoord
        star = SkyCoord(10 * SCALE, 20, unit="deg")
        def f(k): return star.separation(SkyCoord(k, 0, unit="deg")).to(units.arcmin).round(3)
        """,
    "networkx": """
        import networkx as nx
        graph = nx.path_graph(3 * SCALE)
        def f(k): return nx.single_source_shortest_path_length(graph, k)
        """,
    "shapely": """
        import shapely
        lake = shapely.box(0, 0, SCALE, SCALE)
        def f(k): return lake.intersection(shapely.box(1, 1, 9, 9 * k))
        """,
    "rdkit": """
        from rdkit import Chem
        from rdkit.Chem import Descriptors
        core = Chem.MolFromSmiles("C" * SCALE)
        def f(k):
            molecule = Chem.CombineMols(core, Chem.MolFromSmiles("O" * k))
            return Chem.MolToSmiles(molecule), round(Descriptors.MolWt(molecule), 3)
        """,
    "Bio": """
        from Bio.Seq import Seq
        gene = Seq("ATGGCC" * SCALE)
        def f(k): return gene[3 * k :].translate()
        """,
    "matplotlib": """
        import io, zlib
        from matplotlib.figure import Figure
        def f(k):
            figure, picture = Figure(figsize=(1, 1)), io.BytesIO()
            figure.add_subplot().plot([0, k, SCALE])
            figure.savefig(picture, format="raw")
            return zlib.crc32(picture.getvalue())
        """,
    "PIL": """
        from PIL import Image, ImageFilter
        image = Image.linear_gradient("L").resize((2 * SCALE, 4))
        def f(k): return image.filter(ImageFilter.BoxBlur(k)).tobytes()
        """,
    "cv2": """
        import cv2, numpy as np
        image = np.eye(4, dtype=np.uint8) * 50 * SCALE
        def f(k): return cv2.blur(image, (k, k))
        """,
    "skimage": """
        import numpy as np, skimage
        image = np.eye(4) * SCALE
        def f(k): return skimage.filters.gaussian(image, k).round(6)
        """,
}

HEAD = """
import json, time, warnings
import parallelz

warnings.simplefilter("error", parallelz.ParallelzWarning)
ITEMS, seen = [1, 2], {}

def stamped(k):
    return f(k), time.time_ns()

def cached():
    pairs = parallelz.map(stamped, ITEMS, n=2, cache="cache")
    return [value for value, _ in pairs], [stamp for _, stamp in pairs]
"""
# Here the maps come before the program has used the library...
FIRST_RUN = """
seen["stored"], seen["stamps"] = cached()
seen["forks"] = parallelz.map(f, ITEMS, n=2)
seen["spawn"] = parallelz.map(f, ITEMS, n=1, context="spawn")
seen["loop"] = [f(k) for k in ITEMS]
"""
SECOND_RUN = """
seen["found"], seen["stamps"] = cached()
"""
# ...and here after it, when it may have threads and compiled code.
AFTER_THE_EDIT = """
seen["loop"] = [f(k) for k in ITEMS]
seen["edited"], _ = cached()
"""
TAIL = """
print(json.dumps({name: repr(value) for name, value in seen.items()}))
"""


def run(directory, *parts):
    (directory / "script.py").write_text("".join([HEAD, *parts, TAIL]))
    command = [sys.executable, "script.py"]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.mark.parametrize("library", PROGRAMS)
def test_a_function_gives_what_its_loop_gives(library, tmp_path):
    needs(library)
    program, edited = (textwrap.dedent(PROGRAMS[library]).replace("SCALE", n) for n in "23")

    first = run(tmp_path, program, FIRST_RUN)
    for way in ("stored", "forks", "spawn"):
        assert first[way] == first["loop"], way

    # As in a notebook, the edit is a cell that runs again. That saves a third import.
    second = run(tmp_path, program, SECOND_RUN, edited, AFTER_THE_EDIT)
    assert (second["found"], second["stamps"]) == (first["loop"], first["stamps"])
    assert second["edited"] == second["loop"] != first["loop"]
