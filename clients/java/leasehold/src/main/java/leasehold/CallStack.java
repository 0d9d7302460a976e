package leasehold;

import java.lang.StackWalker.StackFrame;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Set;

/**
 * A snapshot of a thread's stack. Comparing snapshots tells apart the tasks that run on one thread,
 * because Java gives a task no identity.
 */
final class CallStack {
  private static final StackWalker WALKER = StackWalker.getInstance();
  private static final Set<String> TASK_METHODS =
      Set.of("doExec", "runWorker", "run", "postComplete", "rejectedExecution");
  private static final String RUNNABLE_ADAPTER = "java.util.concurrent.Executors$RunnableAdapter";
  private static final String COROUTINE = "kotlin.coroutines.jvm.internal.BaseContinuationImpl";
  private static final Set<String> SCHEDULERS =
      Set.of(
          COROUTINE,
          "io.netty.util.concurrent.AbstractEventExecutor",
          "io.netty.util.concurrent.FastThreadLocalRunnable",
          "java.awt.EventQueue",
          "java.util.TimerThread",
          "org.apache.tomcat.util.threads.ThreadPoolExecutor",
          "org.eclipse.jetty.util.thread.QueuedThreadPool");
  private static final Set<String> ACQUIRERS =
      Set.of(Lockable.class.getName(), LockView.class.getName());

  /** The stack's frames, the outermost first. */
  private final List<StackFrame> frames;

  /** How a thread got from one stack to a later one. */
  enum Step {
    /** A method of the same task has moved on to another call. */
    CONTINUED,
    /**
     * The stacks do not show whether the task is the same. The later one may be from a loop or
     * another callback of the same task, or from a later task that starts in the same code.
     */
    AMBIGUOUS,
    /** The earlier task has ended. */
    NEXT_TASK
  }

  private CallStack(List<StackFrame> frames) {
    this.frames = frames;
  }

  static CallStack capture() {
    List<StackFrame> frames = new ArrayList<>();
    WALKER.forEach(frames::add);
    Collections.reverse(frames);
    return new CallStack(frames);
  }

  /**
   * Returns the frames from the start of the running {@code Block} that has this {@link
   * Block#depth}, or the whole stack if there is no such block.
   */
  CallStack insideBlock(int depth) {
    int seen = 0;
    for (int i = 0; i < frames.size(); i++) {
      if (Block.isStart(frames.get(i)) && ++seen == depth) {
        return new CallStack(frames.subList(i, frames.size()));
      }
    }
    return this;
  }

  /** The frames from the start of the latest task. */
  CallStack innermostTask() {
    int start = frames.size() - 1;
    while (start > 0 && !startsTask(frames.get(start))) {
      start--;
    }
    return new CallStack(frames.subList(start, frames.size()));
  }

  /** The number of frames in which a known scheduler has started a task. */
  long tasks() {
    return frames.stream().filter(CallStack::startsTask).count();
  }

  /** Whether the thread is known to run one task after another. */
  boolean isPooled() {
    return frames.stream()
        .filter(CallStack::startsTask)
        .anyMatch(
            frame ->
                SCHEDULERS.contains(frame.getClassName()) || !frame.getMethodName().equals("run"));
  }

  boolean isCoroutine() {
    return frames.stream().anyMatch(frame -> frame.getClassName().equals(COROUTINE));
  }

  /**
   * Classifies how the thread got from this stack to {@code later}, by the outermost frame in which
   * they differ.
   */
  Step stepTo(CallStack later) {
    for (int i = 0; i < Math.min(frames.size(), later.frames.size()); i++) {
      StackFrame before = frames.get(i);
      StackFrame after = later.frames.get(i);
      if (!before.getClassName().equals(after.getClassName())
          || !before.getMethodName().equals(after.getMethodName())) {
        return startsTaskFrom(Math.max(i - 1, 0)) ? Step.NEXT_TASK : Step.AMBIGUOUS;
      }
      if (ACQUIRERS.contains(before.getClassName())
          && !before.getMethodName().matches("call|run")) {
        break;
      }
      if (before.getByteCodeIndex() != after.getByteCodeIndex()) {
        return startsTaskFrom(i) ? Step.NEXT_TASK : Step.CONTINUED;
      }
    }
    return Step.AMBIGUOUS;
  }

  private boolean startsTaskFrom(int index) {
    return frames.get(index).getClassName().equals(RUNNABLE_ADAPTER)
        || frames.stream().skip(index).anyMatch(CallStack::startsTask);
  }

  private static boolean startsTask(StackFrame frame) {
    return SCHEDULERS.contains(frame.getClassName())
        || frame.getClassName().startsWith("java.util.concurrent.")
            && TASK_METHODS.contains(frame.getMethodName());
  }
}
