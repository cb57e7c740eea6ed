"""Exceptions of the emulated machine. Timeouts raise the built-in TimeoutError."""


class EmulatorError(Exception):
    """The emulated machine, or a tool that it depends on, failed."""


class EmulatorUnavailable(EmulatorError):
    """This host cannot run an emulated machine; the message is the one-line reason."""


class MachineEnded(EmulatorError):
    """The machine stopped before the awaited event. The message includes the end of its logs."""
