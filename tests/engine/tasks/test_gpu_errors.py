"""Which errors say that a GPU is full, and what else we know of libraries."""

from __future__ import annotations

import pytest

from parallelz.engine.tasks.gpu_errors import says_gpu_is_full


@pytest.mark.parametrize(
    "text",
    [
        "CUDA out of memory. Tried to allocate 1024.00 GiB. GPU 0 has a total capacity of",
        "CUDA error: out of memory",
        "HIP out of memory. Tried to allocate 2.00 GiB",
        "CUDA error: CUBLAS_STATUS_ALLOC_FAILED when calling `cublasCreate(handle)`",
        "cuDNN error: CUDNN_STATUS_INTERNAL_ERROR_DEVICE_ALLOCATION_FAILED",
        "cuFFT error: CUFFT_ALLOC_FAILED",
        "CUDA driver error: out of memory",
        "Triton Error [CUDA]: out of memory",
        "RESOURCE_EXHAUSTED: Out of memory while trying to allocate 1099511627776 bytes.",
        "RESOURCE_EXHAUSTED: Failed to allocate request for 1.00TiB on device ordinal 0",
        "RESOURCE_EXHAUSTED: Failed to load in-memory CUBIN: CUDA_ERROR_OUT_OF_MEMORY",
        "Out of memory allocating 1,024 bytes (allocated so far: 512 bytes).",
    ],
)
def test_the_errors_of_libraries_count_also_as_a_cause(text):
    wrapper = ValueError("the training has failed")
    wrapper.__cause__ = RuntimeError(text)
    assert says_gpu_is_full(wrapper.__cause__)
    assert says_gpu_is_full(wrapper)


@pytest.mark.parametrize(
    "text",
    [
        "DefaultCPUAllocator: can't allocate memory: you tried to allocate 1099511627776 bytes",
        "RESOURCE_EXHAUSTED: Out of memory allocating 1099511627776 bytes.",  # JAX on the CPU
        "cuDNN error: CUDNN_STATUS_INTERNAL_ERROR_HOST_ALLOCATION_FAILED",
        "no CUDA, and out of memory",
        "CUSTOMER_ALLOCATION_FAILED",
        "429 RESOURCE_EXHAUSTED: Quota exceeded",
        "CUDA error: device-side assert triggered",
    ],
)
def test_other_errors_do_not(text):
    error = RuntimeError(text)
    error.__cause__ = error
    assert not says_gpu_is_full(error)
