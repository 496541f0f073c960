"""What engines and bare forks both do around a task, and what their parents must know of them.

Read `lifecycle` first: it starts and ends a worker that is a fork of the program.

==========================  ================================================================
before the start            `start_methods` says whether the program wants forks, and
                            `inheritance` what they share with it. `libraries` and
                            `early_imports` say what may be imported before a fork, and
                            `importing` checks that forks can share it.
                            `idle_nodes` warns if a batch job leaves nodes unused.
the task's surroundings     `namespace`, `import_hooks`, `breakpoint_hooks`, `output/`,
                            `notebook/`, `widgets/` and `program_packages`
running items               `chunk_caller` runs a chunk, and `garbage` frees cycles.
processes of a task         `forked`, `spawning`, `spawned` and `killed_programs`
explaining a failure        `hints`, `user_frames`, `task_stack`, `exit_causes`, `late_work`
watching from outside       `deadlock_watch` and `pausing`
==========================  ================================================================

This package may import `seeds`, `serialize` and the layers below them, but no client, engine or
transport. Its invariants:

* A task gives the same result on a bare fork and on a forked engine.
* The program imports what each bare fork needs, or each would import it again. A fork imports
  modules of ours only for something rare: a breakpoint, ``Client()`` or a GPU library.
* Only the three folders import msgspec, which is too slow to import for a script's plain map.
"""
