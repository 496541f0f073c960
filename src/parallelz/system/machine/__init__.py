"""What this computer has, and may give a process: cores, GPUs, cgroups, an id and a clock."""
