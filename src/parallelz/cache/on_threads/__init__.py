"""Notices results that do not tell all that a task on threads has done."""
