"""The manual's Celery application, in a parent that holds a lock when it forks."""

from manual import app, locks, request_refresh

parent = locks.mutex("celery/parent").acquire()


@app.task
def wait_for(name: str) -> bool:
    with locks.mutex(name).lock():
        return parent.valid


@app.task
def request(day: str) -> str | None:
    task = request_refresh(day)
    return task and task.id
