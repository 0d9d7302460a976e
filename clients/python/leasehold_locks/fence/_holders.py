"""What a fence accepts as a holder."""

from collections.abc import Iterable

from .._lease import Lease

# A guard, the term of an election, or the sequencer of one.
Holder = Lease | str
Holders = Holder | Iterable[Holder]


def sequencer(holder: object) -> str:
    """Returns the mode, token and name of one holder as text."""
    if not isinstance(holder, Holder):
        raise TypeError(
            f"a fence takes the guard of a held lock, or its `sequencer`, not {type(holder).__name__}"
        )
    return holder if isinstance(holder, str) else holder.sequencer


def sequencers(holders: object) -> list[str]:
    """Returns the sequencers of one holder or of several."""
    if isinstance(holders, str | bytes) or not isinstance(holders, Iterable):
        return [sequencer(holders)]
    texts = [sequencer(holder) for holder in holders]
    if not texts:
        raise ValueError("a fence needs at least one guard")
    return texts
