"""The fixtures that each folder named `process` has."""

from helpers_process_fixtures import *  # noqa: F403
