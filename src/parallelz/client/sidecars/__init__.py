"""dask and Ray on the hosts of engines; the client's side of `parallelz.sidecars`."""
