package leasehold;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CompletionStage;
import org.jspecify.annotations.Nullable;

/**
 * Runs a block: the work that is passed to a lock's {@code call}, {@code run} or {@code callAsync}.
 * The lock's guard is released when that work has ended.
 */
final class Block {
  private static final ThreadLocal<Integer> DEPTH = ThreadLocal.withInitial(() -> 0);

  private Block() {}

  /**
   * The number of nested blocks that this thread is running, which is the number of its frames for
   * which {@link #isStart} is true.
   */
  static int depth() {
    return DEPTH.get();
  }

  static boolean isStart(StackWalker.StackFrame frame) {
    return frame.getClassName().equals(Block.class.getName())
        && frame.getMethodName().equals("begin");
  }

  @SuppressWarnings("unchecked")
  static <T extends @Nullable Object, E extends Throwable> T call(
      Guard guard, Work<Guard, T, E> work) throws E {
    T result = begin(guard, work);
    if (result instanceof CompletionStage<?> stage) {
      CompletableFuture<?> released = releaseAfter(guard, stage);
      // Return the future that also waits for the release, if it fits the caller's type. It fits
      // for the JDK's stages, because CompletableFuture is the only public one. A stage of another
      // class is returned unchanged.
      return stage.getClass().getModule().isNamed()
              && stage.getClass().getModule().getName().startsWith("java.")
          ? (T) released
          : result;
    }
    guard.request.client().checks.returned(guard, result);
    guard.close();
    return result;
  }

  static <T extends @Nullable Object> CompletableFuture<T> callAsync(
      Request request, Work<Guard, ? extends CompletionStage<T>, ?> work) {
    Arguments.required("the work", work);
    var result = new CompletableFuture<T>();
    CompletableFuture<Guard> acquired = request.acquireAsync();
    result.whenComplete((value, error) -> acquired.cancel(false));
    acquired.whenCompleteAsync(
        (guard, failure) -> {
          if (failure != null) {
            result.completeExceptionally(failure);
          } else if (result.isDone()) {
            guard.discard();
          } else {
            guard.custody.isDelivered = false;
            try {
              CompletionStage<T> stage =
                  begin(guard, held -> Arguments.required("the work's stage", work.apply(held)));
              releaseAfter(guard, stage)
                  .whenComplete((value, error) -> complete(result, value, error));
            } catch (Throwable e) {
              if (!guard.custody.isDelivered) {
                guard.discard();
              }
              result.completeExceptionally(e);
            }
          }
        },
        Events::execute);
    return result;
  }

  /** Runs the part of the work that is in this thread, and releases the guard if that fails. */
  private static <T extends @Nullable Object, E extends Throwable> T begin(
      Guard guard, Work<Guard, T, E> work) throws E {
    DEPTH.set(depth() + 1);
    try {
      guard.custody.isPassedOn = true;
      guard.hold.beginBlock();
      return InterruptWatch.call(guard.custody.bind(ThreadHolds.Source.BLOCK), work);
    } catch (Throwable e) {
      if (!guard.custody.isDelivered) {
        throw e;
      }
      failed(guard, e);
      if (e instanceof InterruptedException) {
        guard.markStopped();
      }
      try {
        guard.release(true);
      } catch (RuntimeException loss) {
        e.addSuppressed(loss);
      }
      throw e;
    } finally {
      DEPTH.set(depth() - 1);
      guard.custody.unbind();
    }
  }

  /**
   * Releases the guard when the stage completes, and returns a future that completes after the
   * release. That future is not a dependent stage, because cancelling one would skip the release.
   */
  private static <T extends @Nullable Object> CompletableFuture<T> releaseAfter(
      Guard guard, CompletionStage<T> stage) {
    var result = new CompletableFuture<T>();
    stage.whenComplete(
        (value, error) -> {
          if (error != null) {
            failed(guard, error);
          }
          guard
              .releaseAsync(error != null, List.of())
              .whenComplete((none, loss) -> complete(result, value, error != null ? error : loss));
        });
    return result;
  }

  /** Notes that the work has failed, possibly by the loss of an inner lock. */
  private static void failed(Guard guard, Throwable error) {
    Throwable cause = error instanceof CompletionException ? error.getCause() : error;
    guard.work.exceptionType = (cause == null ? error : cause).getClass().getName();
    if (cause instanceof LostException loss) {
      guard.hold.widen(loss);
    }
  }

  static <T extends @Nullable Object> void complete(
      CompletableFuture<T> future, T value, @Nullable Throwable error) {
    if (error == null) {
      future.complete(value);
    } else {
      future.completeExceptionally(error);
    }
  }

  static <A, E extends Throwable> Work<A, @Nullable Void, E> asWork(Action<A, E> action) {
    Arguments.required("the action", action);
    return argument -> {
      action.accept(argument);
      return null;
    };
  }
}
