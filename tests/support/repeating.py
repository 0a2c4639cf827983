"""Repeats an action next to a scenario."""

import contextlib
import threading
from collections.abc import Callable, Iterator


@contextlib.contextmanager
def repeated(action: Callable[[], object], pause_seconds: float) -> Iterator[None]:
    """Calls `action` in a thread after each pause. The end of the block waits for its last call."""
    is_over = threading.Event()

    def repeat() -> None:
        while not is_over.wait(pause_seconds):
            action()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
