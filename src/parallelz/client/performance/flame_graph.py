"""A flame graph in plain HTML: a box for each call, with a width proportional to its time.

All positions are shares of the width, so the browser fits it to any window. A click enlarges a
box; without scripts, as in a notebook that is not trusted, the graph is still there.
"""

from __future__ import annotations

import html
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from parallelz.protocol.answers import Frame
from parallelz.safe_strings import span_text

SHARE_MIN = 0.001  # narrower boxes are left out
ROW_PX = 19

STYLE = """\
.pz-flame{position:relative;font:12px/17px system-ui,sans-serif;cursor:pointer}
.pz-flame div{position:absolute;box-sizing:border-box;height:18px;padding:0 3px;overflow:hidden;
white-space:nowrap;text-overflow:ellipsis;border-radius:2px;border-right:1px solid transparent;
background-clip:padding-box;background-color:#c9d1d9;color:#111}
.pz-flame .own{background-color:#ffb454}
.pz-flame div:hover{background-color:#7cc4ff}"""

ZOOM = """\
const f=event.target.closest('[data-x]');if(f){const x=+f.dataset.x,w=+f.dataset.w;
for(const e of this.children){const a=(e.dataset.x-x)/w,b=a+e.dataset.w/w,
l=Math.max(a,0),r=Math.min(b,1);e.style.left=100*l+'%';e.style.width=100*(r-l)+'%';
e.style.display=r-l>0.0005?'':'none'}}"""
ON_CLICK = f'onclick="{html.escape(ZOOM)}"'


@dataclass
class Node:
    """A box of the flame graph: a function, reached through one particular chain of callers."""

    name: str
    place: str
    is_own: bool = False
    seconds: float = 0.0  # in this function and in all that it called
    callees: dict[tuple[str, str], Node] = field(default_factory=dict)

    def add(self, frames: Sequence[Frame], seconds: float) -> None:
        """Add one sampled call stack, which lasted `seconds`, to the tree below this node.

        `frames` has the outermost call first.
        """
        node = self
        node.seconds += seconds
        for frame in frames:
            new = Node(frame.function, f"{frame.file}:{frame.line}", frame.is_own)
            node = node.callees.setdefault((frame.file, frame.function), new)
            node.seconds += seconds

    def boxes(self) -> Iterator[tuple[float, int, Node]]:
        """Yield where to draw each box of the flame graph that has this node as its root.

        Each entry has the box's left edge as a share of the whole width, its row (the depth of
        the call), and its node. Boxes that would be too narrow to see are left out.
        """
        todo = [(0.0, 0, self)]
        while todo:
            start, depth, node = todo.pop()
            yield start, depth, node
            for callee in node.callees.values():
                if callee.seconds >= SHARE_MIN * self.seconds:
                    todo.append((start, depth + 1, callee))
                start += callee.seconds / self.seconds


def flame_graph(root: Node, text: str) -> str:
    """Return HTML for a flame graph, which shows in which calls tasks spend their time."""
    heading = f"<p>{html.escape(text)}</p>"
    if not root.seconds:
        return heading
    boxes = list(root.boxes())
    height = ROW_PX * (1 + max(depth for _, depth, _ in boxes))
    shown = "".join(_box(start, depth, node, root.seconds) for start, depth, node in boxes)
    return (
        f"{heading}<style>{STYLE}</style>"
        f'<div class="pz-flame" style="height:{height}px" {ON_CLICK}>'
        f"{shown}</div>"
    )


def _box(start: float, depth: int, node: Node, total_s: float) -> str:
    share = node.seconds / total_s
    told = f"{node.name}\n{node.place}\n{span_text(node.seconds)}, {share:.1%}"
    return (
        f"<div{' class=own' if node.is_own else ''} data-x={start:.5f} data-w={share:.5f}"
        f' style="left:{100 * start:.3f}%;width:{100 * share:.3f}%;top:{ROW_PX * depth}px"'
        f' title="{html.escape(told)}">{html.escape(node.name)}</div>'
    )
