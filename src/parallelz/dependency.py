"""Dependencies and conditions, under the module name that older programs import."""

from __future__ import annotations

from parallelz.client.views.dependencies import Dependency
from parallelz.errors import UnmetDependency
from parallelz.serialize.conditions import depend, dependent, require

__all__ = ["Dependency", "UnmetDependency", "depend", "dependent", "require"]
