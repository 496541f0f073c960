"""What users read of options is what their declarations say."""

from __future__ import annotations

from docs import write_options

from parallelz.launch.config.sections import sections_of
from parallelz.launch.kubernetes.manifests import TEMPLATE

BATCH = ("Slurm", "PBS", "SGE", "LSF", "HTCondor")
PAGE = write_options.PAGE.read_text("utf-8")


def test_the_tables_are_as_written_by_make_options() -> None:
    assert write_options.written_page(PAGE) == PAGE


def test_the_arguments_of_cluster_are_as_written_by_make_options() -> None:
    source = write_options.CLUSTER.read_text("utf-8")
    assert write_options.written_cluster(source) == source


def test_each_section_is_on_the_page() -> None:
    assert [name for name in sections_of("ipclusterz") if f"`{name}" not in PAGE] == []


def test_the_example_of_a_manifest_is_the_default() -> None:
    example = write_options.ROOT / "examples" / "kubernetes_job.yaml"
    assert example.read_text("utf-8") == TEMPLATE
