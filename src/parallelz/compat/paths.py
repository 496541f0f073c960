"""Maps ipyparallel's import paths to ours, as part of the table `moved_modules.MOVED`."""

from __future__ import annotations

PATHS = {
    ":IPythonError": ":ParallelzError",
    ":TaskRejectError": ":UnmetDependency",
    ":collect_exceptions": "errors:collect_exceptions",
    "client.asyncresult": "",
    "client.client:ExecuteReply": "serialize.execute_reply:ExecuteReply",
    "client.client:Metadata": "client.results.outcomes:Metadata",
    "client.remotefunction": "client.views.remote",
    "client.view:BroadcastView": ":BroadcastView",
    "client.view:DirectView": ":DirectView",
    "client.view:LazyMapIterator": "client.maps.imap:LazyMapIterator",
    "client.view:LoadBalancedView": ":LoadBalancedView",
    "client.view:ViewExecutor": ":ViewExecutor",
    "controller.dependency": "dependency",
    "datapub": "worker.output.capture",
    "dependency": "",
    "engine.datapub": "worker.output.capture",
    "error": "compat.error",
    "error:IPythonError": ":ParallelzError",
    "error:TaskRejectError": ":UnmetDependency",
    "joblib": "client.interop.register_joblib",
    "joblib:IPythonParallelBackend": "client.interop.register_joblib:default_backend",
    "joblib:register": ":register_joblib_backend",
    "serialize:Reference": ":Reference",
    "serialize:use_cloudpickle": ":use_cloudpickle",
    "serialize:use_dill": ":use_dill",
    "serialize:use_pickle": ":use_pickle",
    "util": "serialize.conditions",
}

JOBLIB_ALIAS = "ipyparallel"
"""The name under which such programs expect a backend that they have registered."""
