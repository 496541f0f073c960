"""What engines and bare forks both do around a task, and what their parents must know of them.

Read `lifecycle` first: it starts and ends a worker that is a fork of the program.

==========================  ================================================================
before the start            `start_methods` says whether the program wants forks, and
                            `inheritance` what they share with it. `early_imports` lists
                            what to import first, of the `libraries` that `importing` checks.
                            `idle_nodes` warns if a batch job leaves nodes unused.
the task's surroundings     `namespace`, `import_hooks`, `breakpoint_hooks`, `output/`,
                            `notebook/`, `widgets/` and `program_packages`
running items               `chunks` calls the function, and `garbage` frees its cycles.
processes of a task         `forked`, `spawning`, `spawned` and `killed_programs`
explaining a failure        `hints`, `user_frames`, `task_stack`, `exit_causes`, `late_work`
watching from outside       `deadlock_watch` and `pausing`
==========================  ================================================================

This package may import `seeds`, `serialize` and the layers below them, but no client, engine or
transport. Its invariants:

* A task cannot tell a bare fork from a forked engine. What both need exists once, here.
* A bare fork imports nothing of ours, so the program imports these modules before it forks.
* Only the three folders need msgspec, which a script's bare forks must not import.
"""
