"""Adjusts a running cluster to its tasks: `autoscaler` adds and removes engines, and
`job_replacement` replaces batch jobs that end. `waiting` waits for such changes.
"""
