"""The manual's Celery application, in a parent that holds a lock when it forks."""

from manual import app, locks

parent = locks.mutex("celery/parent").acquire()


@app.task
def wait_for(name: str) -> bool:
    with locks.mutex(name).lock():
        return parent.valid
