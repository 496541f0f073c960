"""A map under debugpy, the debugger of VS Code. The test speaks the editor's protocol."""

import asyncio
import itertools
import json
import sys

import pytest

pytestmark = [pytest.mark.process, pytest.mark.linux(reason="only Linux forks")]

SCRIPT = """def square(number):
    return number * number

import debugpy, parallelz
print(debugpy.listen(("127.0.0.1", 0))[1], flush=True)
debugpy.wait_for_client()
print(parallelz.map(square, [3, 4], n=2, progress=False), flush=True)
"""


class Editor:
    """Sets a breakpoint in each process, and continues at each stop."""

    def __init__(self, script):
        self.script = script
        self.stops = []
        self.sessions = []

    def attach(self, configuration):
        self.sessions.append(asyncio.create_task(self._follow(configuration)))

    async def _follow(self, configuration):
        port = configuration["connect"]["port"]
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        numbers = itertools.count(1)

        def ask(command, arguments):
            head = {"seq": next(numbers), "type": "request", "command": command}
            text = json.dumps(head | {"arguments": arguments}).encode()
            writer.write(b"Content-Length: %d\r\n\r\n%b" % (len(text), text))

        try:
            ask("initialize", {"adapterID": "debugpy", "clientID": "vscode"})
            ask("attach", configuration)
            message = {}
            while message.get("event") != "terminated":
                length = int((await reader.readuntil(b"\r\n\r\n")).split()[1])
                message = json.loads(await reader.readexactly(length))
                self._answer(message, ask)
        finally:
            writer.close()

    def _answer(self, message, ask):
        match message:
            case {"event": "initialized"}:
                source = {"path": str(self.script)}
                ask("setBreakpoints", {"source": source, "breakpoints": [{"line": 2}]})
                ask("configurationDone", {})
            case {"event": "debugpyAttach", "body": configuration}:
                self.attach(configuration)
            case {"event": "stopped", "body": {"threadId": thread, "reason": reason}}:
                self.stops.append(reason)
                ask("continue", {"threadId": thread})


@pytest.mark.usefixtures("back_end")
def test_a_breakpoint_in_a_task_is_shown(tmp_path):
    (script := tmp_path / "script.py").write_text(SCRIPT)
    editor = Editor(script)

    async def debug():
        pipe = asyncio.subprocess.PIPE
        program = await asyncio.create_subprocess_exec(sys.executable, script, stdout=pipe)
        try:
            async with asyncio.timeout(200):
                port = int(await program.stdout.readline())
                editor.attach({"name": "script", "connect": {"port": port}})
                printed, _ = await program.communicate()
                await asyncio.gather(*editor.sessions, return_exceptions=True)
                return printed
        finally:
            if program.returncode is None:
                program.kill()

    assert asyncio.run(debug()) == b"[9, 16]\n"
    assert editor.stops == ["breakpoint"] * 2
