"""Generated projects that are edited between their runs. Their cache must never be stale.

A project is a script or notebook, up to three modules, and data. It has some cached maps, whose
tasks report some *terms*. A term is one number with a history: it starts in a *source*, such as
a literal or a file, and reaches the task through up to three *links*, such as a class or a
memo. The *home* of a link is the file that defines it. Each *step* applies one edit, and runs
all maps again. Some runs end midway by an error, Ctrl-C or SIGKILL.

The oracle is the plain loop of the edited project, in a new process and a folder of its own.
With ``seed=``, it is a map without a cache. Output files are compared, too. Each result has the
time of its computation, so an old time proves a hit.

- `projects` draws a project and its edits, from the tables in `templates`.
- `writing` gives its code, and `history` all its files at each step.
- `running` runs the steps, whose code imports `probe`.
- `judging` compares the results, except for those that `exclusions` describes.
- `simplifying` removes what a failure does not need.
- `command` is what ``python tests/generated --edits`` runs for a seed.

A seed stands for a project only while the same random numbers are drawn in the same order.
After a change to that, renew the seeds of the section ``edits`` in ``.ci/section``.
"""
