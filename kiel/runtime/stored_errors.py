"""Limits the memory that the traceback of a stored error keeps alive."""


def reset_traceback[Error: BaseException](error: Error) -> Error:
    """Return `error` with the traceback that it had before the first call. Use it to raise any stored error.

    Each ``raise`` adds its frames to the error's traceback, which keeps them and their variables alive.
    This function's own frame marks where the original traceback begins. An attribute would make the error unpicklable.
    """
    mark = error.__traceback__
    while mark is not None and mark.tb_frame.f_code is not reset_traceback.__code__:
        mark = mark.tb_next
    if mark is not None:
        return error.with_traceback(mark)
    try:
        raise error
    except BaseException:
        return error


def without_frames[Error: BaseException](error: Error) -> Error:
    """Return `error` without its traceback and context, whose variables may hold a whole decompressed batch."""
    error.__traceback__ = None
    error.__context__ = None
    return error
