"""The table of settings agrees with the real torch and JAX."""

import pytest

from parallelz.serialize.modules.program_settings import EngineSettings, ProgramSettings
from parallelz.system.imports.checksums import Checksum
from parallelz.system.python import gpu_settings

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.fixture
def torch():
    return pytest.importorskip("torch")


@pytest.mark.parametrize("library", ["torch", "jax"])
def test_each_row_reads_its_default(library):
    module = pytest.importorskip(library)
    rows = {k: row for k, row in gpu_settings.ROWS.items() if k.startswith(library)}
    assert {k: row.read(module) for k, row in rows.items()} == {k: rows[k].usual for k in rows}


def test_the_type_of_torch_has_the_form_of_stored_keys(torch):
    torch.set_default_dtype(torch.float64)
    try:
        found = ProgramSettings().current()
    finally:
        torch.set_default_dtype(torch.float32)
    assert {k: found[k] for k in found if k.startswith("torch")} == {"torch": "float64"}


@pytest.mark.parametrize(
    "code",
    [
        "torch.set_float32_matmul_precision('medium')",
        "backends.cuda.matmul.allow_tf32 = True",
        "backends.cudnn.allow_tf32 = False",
        "backends.fp32_precision = 'tf32'",
        "backends.cudnn.fp32_precision = 'ieee'",
        "backends.cudnn.conv.fp32_precision = 'ieee'",
        "backends.cuda.enable_flash_sdp(False)",
        "backends.cuda.matmul.allow_bf16_reduced_precision_reduction = False",
        "torch.set_default_device('cuda:1')",
        "torch.set_autocast_enabled('cuda', True)",
    ],
)
def test_a_setting_of_torch_is_noticed_applied_and_undone(torch, code):
    program, engine = ProgramSettings(), EngineSettings()
    program.current()
    exec(code, {"torch": torch, "backends": torch.backends})
    assert program.have_changed()
    sent = gpu_settings.changed()
    fork = EngineSettings()
    fork.inherit(sent)
    fork.use({})
    assert not gpu_settings.changed()
    engine.use(sent)
    assert gpu_settings.changed() == sent
    engine.use({})
    assert not gpu_settings.changed()
    assert not torch.cuda.is_initialized()


def test_an_engine_keeps_its_own_settings_of_torch(torch, monkeypatch):
    engine = EngineSettings()
    monkeypatch.setattr(torch.backends.cudnn, "benchmark", True)
    for settings in ({"torch.no_grad": True}, {"torch": "float64"}, {}):
        engine.use(settings)
        assert gpu_settings.changed() == {"torch.backends.cudnn.benchmark": True, **settings}


def test_an_import_without_a_record_leaves_the_blocks_of_torch(torch):
    engine, settings = EngineSettings(), {"torch.no_grad": True, "torch": "float64"}
    engine.use(settings)
    with engine.importing(None):
        during = gpu_settings.changed()
        torch.set_grad_enabled(False)
    after = gpu_settings.changed()
    engine.use({})
    kept = gpu_settings.changed()
    torch.set_grad_enabled(True)
    assert (during, after, kept) == ({"torch": "float64"}, settings, {"torch.no_grad": True})


@pytest.mark.parametrize("kind", ["bfloat16", "float8_e4m3fn"])
def test_each_piece_of_a_tensor_of_torch_counts(torch, kind, monkeypatch):
    monkeypatch.setattr("parallelz.system.imports.checksums._COPIED_BYTES", 16)
    tensor = torch.zeros(9, 9, dtype=getattr(torch, kind))[1:, ::2].T
    before = Checksum(tensor).value
    assert Checksum(tensor).value == before
    tensor.data[-1, -1] = 1  # which torch does not count
    assert Checksum(tensor).value != before
