"""Controllers and engines as jobs of Slurm, PBS, Grid Engine, LSF or HTCondor.

`job` writes the script, from a `template` and the directives of one `system`, such as `slurm`.
`queue` submits and polls it.

Decisions:

* A batch job asks for one task with many cores, because one supervisor starts all its engines.
  The launcher polls all jobs in one request, and submits nothing while the batch system does
  not answer.
* Only Slurm jobs inherit all environment variables, because other systems may show them to
  every user.
"""
