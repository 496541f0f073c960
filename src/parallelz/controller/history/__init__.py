"""The controller's side of the history.

`recording` sends records to the recorder, `lookups` asks it about earlier tasks, and `spill`
writes large arguments to files if their client has left, because the database lacks them.

`last_output` adds what a task has printed to its record, if its engine sends no result.

`saving` syncs the results of ``save_as=`` to the disk in a thread, before the controller
answers the client or records the task's end. So a task that anybody knows to have ended is
saved.
"""
