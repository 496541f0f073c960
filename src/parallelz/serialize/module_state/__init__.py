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

Decisions:

* The guesses of `withholding` and `sent_code` read bytecode, because no comparison can show an
  assignment that a task has yet to make. Each condition of `withholding` has a program that
  needs it in ``test_set_ups_in_modules``. Add such a program before you add a condition, and
  then run ``.ci/run ratchet``.
* If an initializer only may have set a variable, as under an ``if``, the change is withheld,
  too, and an engine on which it was not set warns.
* A patch says which changes existed when each module was imported. A module that the program
  imports after ``config.N = 5`` must get 5 from ``from config import N`` on the engines, too.
* If a later map brings ``N = 6``, the engine clears what tasks have memoized for ``N = 5``.
* The maps of a balanced view send changes, too (`client.wire.outgoing.view_changes`), but
  differ from `parallelz.map` in two ways. What their tasks write into a module stays on the
  engine, because users keep state there. And only one with ``save_as`` or ``cache`` searches
  all large module variables for edits. The others read only what their tasks name, up to a
  limit, because users call them in tight loops.
"""
