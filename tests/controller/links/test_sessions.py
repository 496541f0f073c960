"""Who is new, and who has been here before."""

from __future__ import annotations

import weakref

import pytest
from msgspec import structs

from parallelz.controller.links.sessions import Definition, Session, Sessions
from parallelz.ids import SessionId
from parallelz.protocol.messages import (
    PROTOCOL_VERSION,
    Hello,
    LinkName,
    PeerInfo,
    Role,
    Supervises,
)
from parallelz.transport.security import ClusterSecrets


def hello(link: LinkName, controller_id: str, role: Role = "engine") -> Hello:
    peer = PeerInfo("host", "host-id", 1)
    return Hello(
        PROTOCOL_VERSION, SessionId("peer"), role, link, "token", 0, controller_id, peer
    )


def test_a_peer_of_the_previous_release_is_refused() -> None:
    """Release 0.7.0 speaks version 23, and would misread some messages and pickles."""
    sessions = Sessions(ClusterSecrets("", [], "", {}), "now")
    old = structs.replace(hello("control", ""), version=23)
    assert "install the same version" in sessions.refusal_reason(old, line=None)


@pytest.mark.parametrize("first", ["bulk", "control"])
def test_an_engine_is_back_if_either_of_its_links_was_let_in_before(first: LinkName) -> None:
    """Nothing may be placed on it until it has said what it had started."""
    sessions = Sessions(ClusterSecrets("", [], "", {}), "now")
    second: LinkName = "control" if first == "bulk" else "bulk"
    assert not sessions.link_of(hello(first, "")).session.is_returning
    assert sessions.link_of(hello(second, "before")).session.is_returning


def test_what_an_engine_has_said_already_is_not_waited_for() -> None:
    """Its control link, on which it says that, was let in first, and never before."""
    sessions = Sessions(ClusterSecrets("", [], "", {}), "now")
    sessions.link_of(hello("control", "")).session.is_introduced = True
    assert not sessions.link_of(hello("bulk", "before")).session.is_returning


def test_a_client_is_back_although_its_other_link_was_never_let_in() -> None:
    """Otherwise nobody would answer for the results that it waits for."""
    sessions = Sessions(ClusterSecrets("", [], "", {}), "now")
    assert not sessions.link_of(hello("control", "", "client")).session.is_returning
    bulk = sessions.link_of(hello("bulk", "before", "client"))
    assert bulk.session.is_returning
    bulk.receiver.restart(start=7)
    bulk.session.is_returning = False  # it has reported
    assert not sessions.link_of(hello("bulk", "before", "client")).session.is_returning


def test_an_engine_whose_links_are_both_new_is_new() -> None:
    sessions = Sessions(ClusterSecrets("", [], "", {}), "now")
    sessions.link_of(hello("bulk", ""))
    assert not sessions.link_of(hello("control", "now")).session.is_returning


def test_supervisors_have_reported_when_all_engines_that_they_name_are_back() -> None:
    sessions = Sessions(ClusterSecrets("", [], "", {}), "now")

    def greet(name: str, role: Role, *, is_supervised: bool = False) -> Session:
        said = structs.replace(
            hello("control", "before", role),
            session_id=SessionId(name),
            is_supervised=is_supervised,
        )
        link = sessions.link_of(said)
        sessions.attach(link, name.encode(), len(sessions.by_id))
        return link.session

    engine = greet("engine", "engine", is_supervised=True)
    engine.is_returning = False
    assert not sessions.have_supervisors_reported(set())  # its supervisor is to come
    supervisor = greet("supervisor", "supervisor")
    assert not sessions.have_supervisors_reported(set())
    supervisor.is_introduced = True
    supervisor.children = [engine.id, SessionId("unknown")]
    assert not sessions.have_supervisors_reported(set())
    other = greet("unknown", "engine", is_supervised=True)
    assert not sessions.have_supervisors_reported(set())
    other.is_returning = False
    assert sessions.have_supervisors_reported(set())
    supervisor.children += [SessionId("starting"), SessionId("new")]
    supervisor.starting = [SessionId("starting")]
    assert not sessions.have_supervisors_reported(set())
    assert sessions.have_supervisors_reported({SessionId("new")})


def test_the_globals_of_a_client_are_freed_when_it_is_gone() -> None:
    sessions = Sessions(ClusterSecrets("", [], "", {}), "now")
    session = sessions.link_of(hello("bulk", "", "client")).session
    buffer = memoryview(bytes(100))
    is_alive = weakref.ref(buffer)
    session.known.put(b"digest", Definition("table", b"", [buffer]), 100, ())
    del buffer
    assert is_alive() is not None
    sessions.forget(session, "it has ended", may_return=False)
    assert is_alive() is None


def test_ended_engines_count_only_while_their_supervisor_has_others() -> None:
    """Otherwise, the engines of a set that was restarted would seem to be lost."""
    sessions = Sessions(ClusterSecrets("", [], "", {}), "now")
    supervisor = sessions.link_of(hello("control", "", "supervisor")).session
    first, second = SessionId("first"), SessionId("second")
    counts = []
    for children, successors_count in ([first, second], 0), ([first], 1), ([first], 0), ([], 0):
        supervisor.supervise(Supervises(children, successors_count))
        counts.append(supervisor.ended_count)
    assert counts == [0, 0, 1, 0]
