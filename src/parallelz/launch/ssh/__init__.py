"""Controllers and engines on other hosts, started through the system's ssh.

A cluster with ``controller="ssh"`` belongs to this computer, which holds its files. After any
outage, this computer resumes the controller with the same secrets. So this package does not use
the agent of ``host=`` (`transport.login`), whose cluster belongs to the far host, and is gone
for good once it has ended there.
"""
