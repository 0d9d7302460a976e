package leasehold.spring;

import org.springframework.context.ApplicationListener;
import org.springframework.context.event.ContextClosedEvent;
import org.springframework.core.Ordered;

/** A listener that is notified before all others when the context closes. */
interface CloseListener extends ApplicationListener<ContextClosedEvent>, Ordered {
  @Override
  default int getOrder() {
    return HIGHEST_PRECEDENCE;
  }

  @Override
  default boolean supportsAsyncExecution() {
    return false;
  }
}
