"""Detects a guard that its caller does not store, as in `if not mutex.acquire(timeout=0): sys.exit()`.

Python would collect that guard at once, and the work would run without its lock. The caller's bytecode shows
this for certain. Any code that is not recognized counts as storing the guard.
"""

import dis
import sys
from bisect import bisect_right
from types import CodeType, FrameType
from typing import Literal, TypeAlias

from . import _checks, _containment

_Use: TypeAlias = Literal["stored", "returned", "dropped", "dropped in a loop"]

_JUMPS = frozenset(dis.hasjrel)
_GOTOS = ("JUMP_FORWARD", "JUMP_BACKWARD", "JUMP_BACKWARD_NO_INTERRUPT")
_ENDS = (*_GOTOS, "RETURN_VALUE", "RETURN_CONST", "RAISE_VARARGS", "RERAISE")
_NEUTRAL = ("NOP", "NOT_TAKEN", "EXTENDED_ARG", "PRECALL", "END_SEND", "TO_BOOL")
_AWAITING = ("SEND", "LOAD_CONST", "GET_AWAITABLE", "EXTENDED_ARG")

# The key has the code's id, because hashing a code object is slow. The value keeps that id from being reused.
_uses: dict[tuple[int, int, str], tuple[_Use, CodeType]] = {}


class _Code:
    def __init__(self, code: CodeType) -> None:
        self._steps = list(dis.get_instructions(code))
        self._offsets = [step.offset for step in self._steps]

    def _at(self, offset: int) -> int:
        return bisect_right(self._offsets, offset) - 1

    def _calls(self, index: int, name: str) -> bool:
        """Whether this instruction calls `name` itself, and not a function such as `list.extend`."""

        def start(step: dis.Instruction) -> object:
            return step.positions and (step.positions.lineno, step.positions.col_offset)

        call = self._steps[index]
        loads = [step for step in self._steps[:index] if "LOAD" in step.opname and step.argval == name]
        return call.opname.startswith("CALL") and start(call) in map(start, loads)

    def use(self, offset: int, callee: str) -> _Use:
        """What becomes of the true result of `callee`, which the instruction at `offset` calls or awaits."""
        call = self._at(offset)
        after = self._at(self._steps[call].argval) if self._steps[call].opname == "SEND" else call + 1
        while self._steps[call].opname in _AWAITING:
            call -= 1
        use = self._follow(after) if self._calls(call, callee) else "stored"
        return "dropped in a loop" if use == "dropped" and self._repeats(call) else use

    def _follow(self, index: int) -> _Use:
        copies = 1
        while copies:
            step, index = self._steps[index], index + 1
            name = step.opname
            if name == "COPY" and step.arg == 1:
                copies += 1
            elif name.startswith("POP_JUMP") or name in ("POP_TOP", "UNARY_NOT", "JUMP_IF_FALSE_OR_POP"):
                copies -= 1
            elif name == "RETURN_VALUE":
                return "returned"
            elif name == "LOAD_CONST" and self._steps[index].opname in ("IS_OP", "COMPARE_OP"):
                if copies > 1:
                    # The later cases of a `match` statement get the other copy.
                    return "stored"
                copies, index = copies - 1, index + 1
            elif name == "CALL" and step.arg == 1 and self._calls(index - 1, "bool"):
                copies -= 1
            elif name not in (*_NEUTRAL, *_GOTOS, "JUMP_IF_TRUE_OR_POP"):
                return "stored"
            if name in _GOTOS or "IF_TRUE" in name or "IF_NOT_NONE" in name:
                index = self._at(step.argval)
        return "dropped"

    def _repeats(self, start: int) -> bool:
        seen, pending = set(), [start + 1]
        while pending:
            if (index := pending.pop()) not in seen and index < len(self._steps):
                seen.add(index)
                if (step := self._steps[index]).opcode in _JUMPS:
                    pending.append(self._at(step.argval))
                if step.opname not in _ENDS:
                    pending.append(index + 1)
        return start in seen


def _is_undecorated(frame: FrameType) -> bool:
    """Whether the name of this frame's function stands for that function, and not for a cache around it."""
    first, *rest = frame.f_code.co_qualname.split(".")
    found = frame.f_globals.get(first)
    for name in rest:
        found = vars(found).get(name) if isinstance(found, type) else None
    return getattr(found, "__code__", None) is frame.f_code


@_containment.contained("the check for unstored guards")
def _refusal(guard: object, callee: FrameType) -> Exception | None:
    method = callee.f_code.co_name
    while frame := callee.f_back:
        code = frame.f_code
        key = id(code), frame.f_lasti, callee.f_code.co_name
        if not (known := _uses.get(key)):
            if len(_uses) > 1000:
                _uses.clear()
            known = _uses[key] = _Code(code).use(*key[1:]), code
        use = known[0]
        if use == "stored" or (use == "returned" and not _is_undecorated(frame)):
            break
        if use == "dropped" and code.co_name == "<module>":
            frame.f_globals.setdefault("_leasehold_guards", []).append(guard)
            break
        if use != "returned":
            if _checks.mode() == "off":
                break
            return RuntimeError(
                f"{code.co_filename}:{frame.f_lineno} does not store the guard from {method}(), so the lock "
                f"would end at once; write `guard = lock.{method}(...)` and release it after the work, use "
                "`with`, or call locked() if you only want to know whether the lock is taken"
            )
        callee = frame
    return None


def protect(guard: object, at_least: float | None) -> None:
    """Keeps a guard that a module's top level drops, and raises `RuntimeError` if other code drops it.

    A function or a loop cannot keep it, because nothing shows where its work ends. The caller must be the
    direct helper of a method such as `acquire`.
    """
    if guard is not None and not at_least and (refusal := _refusal(guard, sys._getframe(2))):
        raise refusal
