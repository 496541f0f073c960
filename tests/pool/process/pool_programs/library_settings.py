"""Workers have the initializer's settings of numpy and decimal, beside those of the script."""

import decimal

import numpy as np
from chosen_pool import Pool


def be_strict():
    np.seterr(invalid="raise")
    decimal.getcontext().prec = 40


def settings(number):
    context = decimal.getcontext()
    return np.geterr(), context.prec, context.rounding, str(np.array([number / 7]))


np.set_printoptions(formatter={"float": "{:.1e}".format})
with Pool(1, be_strict) as pool:
    print(pool.map(settings, [1, 2], 1))

np.set_printoptions(precision=3)
np.seterr(under="warn")
decimal.getcontext().rounding = decimal.ROUND_FLOOR
with Pool(1, be_strict) as pool:
    print(pool.map(settings, [1, 2], 1))
print(settings(3))
