"""Uses of `exclusive` that are errors by default."""

from collections import OrderedDict, deque
from functools import wraps
from types import SimpleNamespace

import pytest

import leasehold_locks as lh


@pytest.mark.parametrize("template", ["stock/{ids}", "stock/{ids!r}", "stock/{cart.ids}"])
def test_a_list_set_or_map_in_a_name_is_refused(locks: lh.Client, template: str) -> None:
    reserve = locks.exclusive(template)(lambda ids, cart: lh.current_guard().name)
    for ids in [1, 2], [], {1}, {1: 2}, {1: 2}.keys(), {1: 2}.values(), OrderedDict(a=1), deque([1]):
        with pytest.raises(TypeError, match=r"locks none of its items|differs between processes"):
            reserve(ids, SimpleNamespace(ids=ids))
    assert reserve((1, 2), SimpleNamespace(ids=(1, 2))) == "stock/(1, 2)"


def test_an_item_of_a_list_and_a_list_as_a_key_are_accepted(locks: lh.Client) -> None:
    assert locks.exclusive("stock/{ids[0]}", once_for="{ids}")(lambda ids: ids)([1, 2]) == [1, 2]


class Task:
    def __init__(self, function) -> None:
        self.function = function

    def __call__(self):
        return self.function()

    apply_async = __call__


def test_exclusive_must_be_below_a_tasks_decorator(locks: lh.Client) -> None:
    task, exclusive = Task(lambda: 1), locks.exclusive("report")
    for function in task, wraps(task, updated=())(lambda: task()):
        with pytest.raises(TypeError, match=r"bypass the lock; put it below"):
            exclusive(function)
    assert Task(exclusive(lambda: lh.current_guard().name)).apply_async() == "report"
    assert exclusive(lambda: task())() == 1
