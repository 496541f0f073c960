"""How the documentation is built: ``make docs``."""

from __future__ import annotations

import inspect
import re
import sys
from collections.abc import Callable

from docutils import nodes
from sphinx.addnodes import pending_xref
from sphinx.application import Sphinx
from sphinx.environment import BuildEnvironment
from sphinx.pycode import ModuleAnalyzer
from sphinx.util.docutils import SphinxRole
from sphinx.util.nodes import make_refnode

import parallelz

project = "parallelz"
author = "The parallelz developers"
version = release = parallelz.__version__

extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon", "sphinx.ext.viewcode"]
exclude_patterns = ["_build"]
nitpicky = True

html_theme = "furo"
html_title = "parallelz"
html_show_copyright = False

myst_heading_anchors = 3

default_role = "py:obj"  # what stands in single backticks, if it is the name of something
autodoc_member_order = "bysource"
ALIASES = ("Awaited", "Chosen", "Jobs", "Targets", "UserFunction", "WhenFull")
autodoc_type_aliases = {name: name for name in ALIASES}
python_maximum_signature_line_length = 88
napoleon_google_docstring = False
python_use_unqualified_type_names = True

TOP_LEVEL = {"class", "exception", "function", "data"}
# Not linked, because builds need no network.
ELSEWHERE = {*sys.stdlib_module_names, "distributed", "matplotlib", "numpy", "ray"}
# Type variables, and what users know as views and clients.
UNLINKED = {"F", "N", "P", "R", "T", "Callback", "Caller", "HasView"}
# Every user reads these, so each has one plain signature. Their docstrings give the types.
MAPS = (parallelz.map, parallelz.imap, parallelz.sweep, parallelz.using)
# How a docstring names a guide, so that readers of `help()` can find it, too.
GUIDE = re.compile(r"docs/([\w/]+\.md(?:#[\w-]+)?)")


def _is_listed(env: BuildEnvironment, target: str) -> bool:
    return any(name.endswith(f".{target}") for name in env.domains.python_domain.objects)


def resolve_reference(
    app: Sphinx, env: BuildEnvironment, node: pending_xref, text: nodes.TextElement
) -> nodes.Element | None:
    """Find things by the names that docstrings use; None: a warning."""
    if node.get("refdomain") != "py":
        return None
    target = node["reftarget"]
    if target.startswith('"'):  # a value among the types, as in `int or "auto"`
        return text
    first, _, last = target.rpartition(".")
    if target.partition(".")[0] in ELSEWHERE or not UNLINKED.isdisjoint([first, last]):
        return text
    for base in getattr(getattr(parallelz, first, None), "__mro__", ()):
        if last in vars(base) and not _is_listed(env, target):  # it is listed under its base
            target = f"{base.__name__}.{last}"
    found = [
        (name, entry)
        for name, entry in env.domains.python_domain.objects.items()
        if name.endswith(f".{target}") and (first or entry.objtype in TOP_LEVEL)
    ]
    if len(found) == 1:
        ((name, entry),) = found
        return make_refnode(
            app.builder, node["refdoc"], entry.docname, entry.node_id, text, name
        )
    # Parameters and names of other things are in single backticks, too.
    return text if node["reftype"] == "obj" and not first else None


def keep_colons(
    app: Sphinx, what: str, name: str, obj: object, options: object, lines: list[str]
) -> None:
    """Keep napoleon from taking what stands before a colon for the type of a property."""
    if what in {"attribute", "property"}:
        lines[:0] = ["..", ""]


class GuideRole(SphinxRole):
    """A link such as ``results.md#cancelling``, which shows the title of its target."""

    def run(self) -> tuple[list[nodes.Node], list[nodes.system_message]]:
        """Return the node that MyST makes for a link in Markdown, and later resolves."""
        page, _, anchor = self.text.partition("#")
        link = pending_xref(
            "",
            nodes.inline(),
            refdoc=self.env.docname,
            refdomain="doc",
            reftype="myst",
            reftarget=page.removesuffix(".md"),
            reftargetid=anchor or None,
            refexplicit=False,
        )
        self.set_source_info(link)
        return [link], []


def link_guides(
    app: Sphinx, what: str, name: str, obj: object, options: object, lines: list[str]
) -> None:
    """Turn the paths of guides in a docstring into links."""
    lines[:] = [GUIDE.sub(r":guide:`\1`", line) for line in lines]


def drop_overloads(app: Sphinx) -> None:
    """Make autodoc show the implementations of `MAPS`; it has no option for that."""
    for function in MAPS:
        analyzer = ModuleAnalyzer.for_module(function.__module__)
        analyzer.analyze()
        analyzer.overloads.clear()


def drop_types(
    app: Sphinx, what: str, name: str, obj: Callable[..., object], *_: object
) -> tuple[str, str] | None:
    """Return the signature of one of `MAPS` without annotations; None for anything else."""
    if obj not in MAPS:
        return None
    parameters = inspect.signature(obj).parameters.values()
    plain = [each.replace(annotation=each.empty) for each in parameters]
    return str(inspect.Signature(plain)), ""


def setup(app: Sphinx) -> None:
    """Connect what is above."""
    app.connect("missing-reference", resolve_reference)
    app.connect("autodoc-process-docstring", keep_colons, priority=400)
    app.add_role("guide", GuideRole())
    app.connect("autodoc-process-docstring", link_guides)
    app.connect("builder-inited", drop_overloads)
    app.connect("autodoc-process-signature", drop_types)
