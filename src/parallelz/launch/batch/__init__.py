"""Controllers and engines as jobs of Slurm, PBS, Grid Engine, LSF or HTCondor.

`job` writes the script, from a `template` and the directives of one `system`, such as `slurm`.
`queue` submits and polls it.
"""
