"""A module of the user, which both the recorded program and the tests can import."""

GAIN = 7


def calibrated(x):
    return GAIN * x
