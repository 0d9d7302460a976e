package leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import jakarta.annotation.PostConstruct;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
import java.util.stream.Stream;
import leasehold.BusyException;
import leasehold.Client;
import leasehold.Guard;
import leasehold.TestEngine;
import leasehold.support.Warnings;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.context.annotation.Lazy;
import org.springframework.context.event.ContextRefreshedEvent;
import org.springframework.context.event.EventListener;
import org.springframework.core.Ordered;
import org.springframework.scheduling.annotation.Async;
import org.springframework.scheduling.annotation.EnableAsync;
import reactor.core.publisher.Mono;

class LockedTest {
  private static void withShop(ShopTest test) {
    Contexts.TESTING
        .withUserConfiguration(Asynchronous.class)
        .withBean(Shop.class)
        .withPropertyValues("region=eu")
        .run(
            context ->
                test.run(
                    context.getBean(Shop.class),
                    context.getBean(TestEngine.class),
                    context.getBean(Client.class)));
  }

  @Test
  void namesComeFromArgumentsAsText() {
    withShop(
        (shop, engine, client) -> {
          assertThat(shop.names(new Order(7), "${region}#{1}{0}"))
              .containsExactly("eu/7", "eu/${region}#{1}{0}", "{x}");
          assertThat(shop.names(new Order(7), 7)).containsExactly("eu/7", "{x}");
          assertThatThrownBy(() -> shop.names(null, 1))
              .hasMessageContaining("{order.id}, which is null");
          for (Object unstable :
              List.of(new Object(), new int[1], Set.of(1, 2), List.of(new Order(new Object())))) {
            assertThatThrownBy(() -> shop.names(new Order(7), unstable))
                .hasMessageContaining("use a stable value");
          }
        });
  }

  @Test
  void aThreadReentersButACallOnThisTakesNoLock() {
    withShop(
        (shop, engine, client) -> {
          shop.locked(
              () ->
                  assertThat(shop.locked(() -> Guard.current().token()))
                      .isEqualTo(Guard.current().token()));
          assertThatThrownBy(shop::callsItself).hasMessageContaining("from another bean");
        });
  }

  @Test
  void onlyTheMethodsOwnBusyLockSkipsIt() {
    withShop(
        (shop, engine, client) -> {
          engine.makeBusy("a");
          assertThatThrownBy(() -> shop.skipping(() -> shop.locked(() -> 1)))
              .isInstanceOf(BusyException.class);
          engine.makeBusy("b");
          assertThat(shop.skipping(() -> 1)).isEmpty();
        });
  }

  @Test
  void anInterruptIsKept() {
    withShop(
        (shop, engine, client) -> {
          Thread.currentThread().interrupt();
          assertThatThrownBy(() -> shop.locked(() -> 1)).isInstanceOf(CancellationException.class);
          assertThat(Thread.interrupted()).isTrue();
        });
  }

  @Test
  void asynchronousWorkRunsUnderTheLock() {
    withShop(
        (shop, engine, client) -> {
          assertThat(shop.inBackground().get()).isNotSameAs(Thread.currentThread());
          var work = new CompletableFuture<String>();
          CompletableFuture<String> result = shop.locked(() -> work);
          assertThat(client.mutex("a").asLock().tryLock()).isFalse();
          work.complete("done");
          assertThat(result.get()).isEqualTo("done");
          assertThat(client.inspect("")).isEmpty();
        });
  }

  @Test
  void beansCanLockWhileTheyStop() {
    var shop = new AtomicReference<Shop>();
    var name = new AtomicReference<String>();
    AutoCloseable stopping = () -> name.set(shop.get().locked(() -> Guard.current().name()));
    Contexts.TESTING
        .withBean(AutoCloseable.class, () -> stopping)
        .withBean(Shop.class)
        .withPropertyValues("region=eu")
        .run(context -> shop.set(context.getBean(Shop.class)));
    assertThat(name).hasValue("a");
    assertThatThrownBy(stopping::close).hasMessageContaining("closed");
  }

  @Test
  void mistakesFailTheStart() {
    Map<Class<?>, String> mistakes =
        Map.of(
            Private.class,
            "remove that modifier",
            Final.class,
            "remove that modifier",
            Reactive.class,
            "Mono would run after",
            Skipped.class,
            "void or Optional",
            Unfenced.class,
            "add @Transactional");
    mistakes.forEach((bean, message) -> Contexts.fails(Contexts.TESTING.withBean(bean), message));
    Map.of(
            "n={1}",
            "no parameter",
            "n={order.di}",
            "no getter",
            "n=a{",
            "unmatched brace",
            "n=#order.id",
            "SpEL",
            "t=5",
            "with a unit",
            "t=0",
            "more than 0")
        .forEach(
            (property, message) ->
                Contexts.fails(
                    Contexts.TESTING.withBean(Configured.class).withPropertyValues(property),
                    message));
  }

  @ParameterizedTest
  @ValueSource(classes = {Seeding.class, Initializing.class, WholeClass.class, Processor.class})
  void aBypassedProxyFailsTheStart(Class<?> bean) {
    Contexts.fails(
        Contexts.TESTING.withBean(bean).withBean(Configured.class), "would take no lock");
  }

  @Test
  void aNamedCallbackFailsTheStart() {
    Contexts.fails(
        Contexts.TESTING.withBean(
            "bean", SelfCalling.class, SelfCalling::new, bean -> bean.setInitMethodName("run")),
        "without the proxy");
  }

  @Test
  void theNearestCorrectDeclarationsStartQuietly() {
    assertThat(
            Contexts.warnings(
                Contexts.TESTING
                    .withBean(Correct.class)
                    .withBean(LazyProcessor.class)
                    .withBean(Configured.class),
                "@Locked"))
        .isZero();
  }

  @Test
  void aCollectionInANameFailsTheStart() {
    Contexts.fails(Contexts.TESTING.withBean(Cart.class), "Client.all");
  }

  @Test
  void aGuessWarnsAndOnlyStrictRefuses() {
    Class<?> bean = Wrapped.class;
    assertThat(Contexts.warnings(Contexts.TESTING.withBean(bean), "@Locked on")).isOne();
    Contexts.fails(Contexts.STRICT.withBean(bean), "@Locked on");
  }

  @Test
  void offRunsNoCheckAndStillLocks() {
    var off =
        Contexts.TESTING
            .withPropertyValues("LEASEHOLD_CHECKS=off")
            .withBean(Cart.class)
            .withBean(Seeding.class)
            .withBean(SelfCalling.class)
            .withBean(Correct.class);
    assertThat(Contexts.warnings(off, "@Locked")).isZero();
  }

  @Test
  void argumentsAndResultsAreJudgedAtTheCall() {
    withShop(
        (shop, engine, client) -> {
          try (var warnings = new Warnings()) {
            assertThat(shop.names(new Order(7), new Order(List.of(1))))
                .contains("eu/Order[id=[1]]");
            shop.locked(() -> Mono.just(1));
            assertThat(warnings.count("collection") + warnings.count("after the release")).isZero();
            assertThat(shop.names(new Order(7), List.of(1).toString())).contains("eu/[1]");
            assertThatThrownBy(() -> shop.names(new Order(7), List.of(1)))
                .hasMessageContaining("Client.all");
            shop.locked(() -> Mono.fromCallable(() -> 1));
            assertThat(warnings.count("after the release")).isOne();
          }
        });
    Contexts.STRICT
        .withBean(Shop.class)
        .withPropertyValues("region=eu")
        .run(
            context -> {
              Shop shop = context.getBean(Shop.class);
              assertThatThrownBy(() -> shop.locked(Mono::empty))
                  .hasMessageContaining("after the release");
            });
  }

  @Test
  void aBrokenCheckLogsOnceAndTheMethodWorks() {
    Future<String> broken =
        new FutureTask<>(() -> "") {
          @Override
          public boolean isDone() {
            throw new NoClassDefFoundError("missing");
          }
        };
    withShop(
        (shop, engine, client) -> {
          try (var warnings = new Warnings()) {
            for (int i = 0; i < 2; i++) {
              assertThat((Object) shop.locked(() -> broken)).isSameAs(broken);
            }
            assertThat(warnings.count("deferred results has failed and is now off")).isOne();
            assertThat(client.inspect("")).isEmpty();
          }
        });
  }

  @Test
  void anUnprotectedCallOnThisFailsTheStart() {
    Contexts.fails(Contexts.TESTING.withBean(Checkout.class), "checkOut() calls it on `this`");
  }

  @Test
  void aCallOnThisThatMayHaveTheLockOnlyWarns() {
    try (var warnings = new Warnings()) {
      Contexts.TESTING
          .withBean(SelfCalling.class)
          .withBean(Checkout.class)
          .withBean(LockedCaller.class)
          .run(context -> assertThat(context).hasNotFailed());
      for (String caller : List.of("notPublic", "belowALock", "underAnotherLock", "checkOut")) {
        assertThat(warnings.count(caller + "() calls it on `this`")).as(caller).isOne();
      }
      assertThat(warnings.count("on `this`")).isEqualTo(4);
    }
  }

  interface ShopTest {
    void run(Shop shop, TestEngine engine, Client client) throws Exception;
  }

  record Order(Object id) {}

  @EnableAsync
  static class Asynchronous {}

  static class Shop {
    @Locked({"${region}/{order.id}", "eu/{1}", "{{x}}"})
    public List<String> names(Order order, Object other) {
      return Guard.current().names();
    }

    @Locked(name = "a", timeout = "1m")
    public <T> T locked(Supplier<T> work) {
      return work.get();
    }

    @Locked(name = "b", skipIfBusy = true)
    Optional<Object> skipping(Supplier<Object> work) {
      return Optional.of(work.get());
    }

    void callsItself() {
      locked(Guard::current);
    }

    @Async
    @Locked("a")
    public Future<Thread> inBackground() {
      Guard.current().check();
      return CompletableFuture.completedFuture(Thread.currentThread());
    }
  }

  static class Seeding {
    @PostConstruct
    @Locked("a")
    public void run() {}
  }

  static class Initializing implements InitializingBean {
    @Override
    @Locked("a")
    public void afterPropertiesSet() {}
  }

  @Locked("a")
  @Retention(RetentionPolicy.RUNTIME)
  @interface Exclusive {}

  @Exclusive
  static class WholeClass {}

  record Processor(Configured early) implements BeanPostProcessor, Ordered {
    @Override
    public int getOrder() {
      return 0;
    }
  }

  record LazyProcessor(@Lazy Configured later) implements BeanPostProcessor {}

  static class Correct {
    @Exclusive
    @EventListener(ContextRefreshedEvent.class)
    public void seed() {
      Guard.current().check();
    }

    @Locked("a")
    public Stream<Integer> items() {
      return List.of(1).stream();
    }

    @Locked("a")
    public void close(long account) {}
  }

  static class Cart {
    @Locked("stock/{ids}")
    public void run(List<Long> ids) {}
  }

  static class Wrapped {
    @Locked("a")
    public Optional<Stream<String>> run() {
      return Optional.empty();
    }
  }

  static class SelfCalling {
    SelfCalling proxy;

    @Locked("a")
    public void run() {}

    @Locked("a")
    public void underTheLock() {
      helperOfALockedMethod();
      run();
    }

    private void helperOfALockedMethod() {
      run();
    }

    public void underTheClientsLock(Client client) throws InterruptedException {
      client.mutex("a").run(guard -> run());
    }

    public void throughTheProxy() {
      proxy.run();
    }

    void notPublic() {
      run();
    }

    @Locked("b")
    public void underAnotherLock() {
      run();
      List.of(1).forEach(item -> belowALock());
    }

    public void belowALock() {
      run();
    }
  }

  static class Checkout {
    public void checkOut() {
      sell();
    }

    @Locked("a")
    public void sell() {}
  }

  static class LockedCaller {
    @Locked("a")
    public void run(Checkout checkout) {
      checkout.checkOut();
    }
  }

  static class Private {
    @Locked("a")
    private void run() {}
  }

  static class Final {
    @Locked("a")
    public final void run() {}
  }

  static class Reactive {
    @Locked("a")
    public Mono<String> run() {
      return Mono.empty();
    }
  }

  static class Skipped {
    @Locked(name = "a", skipIfBusy = true)
    public int run() {
      return 1;
    }
  }

  static class Unfenced {
    @Locked(name = "a", fenced = true)
    public void run() {}
  }

  static class Configured {
    @Locked(name = "${n:a}", ttl = "${t:}")
    public void run(Order order) {}
  }
}
