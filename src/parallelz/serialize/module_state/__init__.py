"""Brings what a program has changed in its own modules to engines that are not its forks.

An example is ``config.N = 5``. ARCHITECTURE.md follows that setting to an engine, and
docs/code_and_modules.md says how to find out why a setting has not arrived.

`system.imports` finds the changes, and `client.wire.outgoing.module_changes` calls the modules
here. `reached` finds the code that a map may run, and `assignments` tells which variables that
code writes. A change stays in the program if the tasks make it themselves (`withholding`), or
if an initializer or a direct call has set that variable on the engines (`sent_code`). If
data stays, so does the flag that says that it is loaded (`loaders`). `packing` pickles the
other changes into a `patch`, and `patching` applies the patch on an engine. The engine then
`checks` whether its tasks have made the withheld changes, as `doubts` has planned.
`engine_variables` warns if a reload undoes a direct call.

Only maps search their data for code (`reached`), because that would slow down single calls.
"""
