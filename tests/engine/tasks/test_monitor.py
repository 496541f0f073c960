"""How often an engine measures the memory of a long task."""

from parallelz.engine.tasks import monitor


def test_waiting_for_a_core_does_not_multiply_the_pause_between_measurements(monkeypatch):
    now_s, measured_s = 0.0, []

    def measure(_):
        nonlocal now_s
        measured_s.append(now_s)
        now_s += 100.0

    monkeypatch.setattr(monitor, "clock", lambda: now_s)
    monkeypatch.setattr(monitor, "_has_child", lambda: False)
    task_monitor = monitor.TaskMonitor([], running=lambda: "a task")
    monkeypatch.setattr(task_monitor, "_measure", measure)
    for _ in range(2):
        now_s += 1.0
        task_monitor.tick()
    assert measured_s == [1.0, 102.0]
