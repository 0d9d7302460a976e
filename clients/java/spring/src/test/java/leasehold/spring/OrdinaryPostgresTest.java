package leasehold.spring;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static leasehold.support.Await.inThread;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;
import java.util.stream.Stream;
import leasehold.Client;
import leasehold.LostException;
import leasehold.Mutex;
import leasehold.TestEngine;
import leasehold.support.Database;
import org.springframework.dao.ConcurrencyFailureException;
import org.springframework.dao.DuplicateKeyException;
import org.springframework.dao.OptimisticLockingFailureException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Correct programs on PostgreSQL. */
class OrdinaryPostgresTest extends OrdinaryTest {
  private static final Duration SHORT_TTL = Duration.ofSeconds(2);

  OrdinaryPostgresTest() {
    super("postgres");
  }

  @InBothModes
  void anAuditInANewTransactionUsesTheServiceThatItsCallerHasAsked(Mode mode) {
    Mutex service = mutex(mode, "crm-api");
    transaction(
        status -> {
          String name = service.call(WAIT, guard -> name(1));
          newTransaction(audit -> service.run(WAIT, guard -> log("viewed " + name)));
        });
    assertThat(events()).containsExactly("viewed Ann");
  }

  @InBothModes
  void aPaymentInANewTransactionIsChargedOnceAlthoughItsCallerRollsBack(Mode mode) {
    for (int delivery = 0; delivery < 2; delivery++) {
      transaction(
          status -> {
            String name = name(1);
            job(mode, "charge", "1").run(WAIT, guard -> newTransaction(payment -> log(name)));
            status.setRollbackOnly();
          });
    }
    assertThat(events()).containsExactly("Ann");
  }

  @InBothModes
  void aReportIsMailedOnceAlthoughItsCallersRollBack(Mode mode) {
    var mails = new ArrayList<Long>();
    for (int call = 0; call < 3; call++) {
      transaction(
          status -> {
            job(mode, "report", "monday").run(WAIT, guard -> mails.add(buyers.count()));
            status.setRollbackOnly();
          });
    }
    assertThat(mails).containsExactly(2L);
  }

  @InBothModes
  void aTransactionThatOnlyReadsMailsEachBuyerOnce(Mode mode) {
    var mails = new ArrayList<String>();
    transaction(
        status -> {
          for (int id : List.of(1, 2, 1)) {
            job(mode, "statement", "buyer " + id).run(WAIT, guard -> mails.add(name(id)));
          }
        });
    assertThat(mails).containsExactly("Ann", "Bob");
  }

  @InBothModes
  void aRedeliveredMessageIsHandledAgainOnlyAfterAFailure(Mode mode) {
    for (String outcome : List.of("failed", "handled", "duplicate")) {
      Body handle =
          status -> {
            log(outcome);
            if (outcome.equals("failed")) {
              throw new IllegalArgumentException(outcome);
            }
          };
      catchThrowable(() -> job(mode, "messages", "1").run(WAIT, guard -> transaction(handle)));
    }
    assertThat(events()).containsExactly("handled");
  }

  @InBothModes
  void listenersBeforeAndAfterTheCommitUseThePublishersService(Mode mode) {
    transaction(
        status -> {
          context.publishEvent(new AfterCommit(() -> callCrm(mode, "after")));
          context.publishEvent(new BeforeCommit(() -> callCrm(mode, "before")));
          callCrm(mode, "order");
        });
    assertThat(events()).containsExactly("order", "before", "after");
  }

  @InBothModes
  void aListenerAfterTheCommitWaitsForAWorkerThatNeedsTheLock(Mode mode) {
    transaction(
        status -> {
          context.publishEvent(
              new AfterCommit(() -> inThread(() -> callCrm(mode, "worker")).get()));
          callCrm(mode, "order");
        });
    assertThat(events()).containsExactly("order", "worker");
  }

  @InBothModes
  void aSlowCallSuspendsTheTransaction(Mode mode) {
    transaction(
        status -> {
          log("order");
          run(template(Propagation.NOT_SUPPORTED), none -> callCrm(mode, "call"));
          inThread(() -> callCrm(mode, "worker")).get();
          status.setRollbackOnly();
        });
    assertThat(events()).containsExactly("call", "worker");
  }

  @InBothModes
  void twoModulesWithTheirOwnClientsShareARateLimit(Mode mode) {
    try (Client second = context.getBean(TestEngine.class).connect()) {
      transaction(
          status -> {
            callCrm(mode, "billing");
            mutex(mode, second, "crm-api").run(WAIT, guard -> log("support"));
          });
    }
    assertThat(events()).containsExactly("billing", "support");
  }

  @InBothModes
  void anImportSkipsDuplicatesWithNestedTransactions(Mode mode) {
    var nested = new TransactionTemplate(context.getBean(JdbcTransactionManager.class));
    nested.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);
    Mutex translator = mutex(mode, "translation-api");
    String insert = "INSERT INTO tag VALUES (?)";
    run(
        nested,
        status -> {
          for (String tag : List.of("red", "red", "blue", "red")) {
            try {
              run(nested, row -> translator.run(WAIT, guard -> jdbc.update(insert, tag)));
            } catch (DuplicateKeyException duplicate) {
              log("skipped " + tag);
            }
          }
        });
    assertThat(jdbc.queryForList("SELECT name FROM tag", String.class)).containsOnly("red", "blue");
    assertThat(events()).containsExactly("skipped red", "skipped red");
  }

  @InBothModes
  void aTransactionArchivesEachRowInASecondDatabase(Mode mode) throws Exception {
    Database archive = Database.create("sqlite");
    archive.execute("CREATE TABLE archived (name text)");
    var source = new DriverManagerDataSource(archive.url());
    var second = new TransactionTemplate(new JdbcTransactionManager(source));
    transaction(
        status -> {
          for (Buyer buyer : buyers.findAll()) {
            Body copy =
                row ->
                    new JdbcTemplate(source).update("INSERT INTO archived VALUES (?)", buyer.name);
            mutex(mode, "archive-file").run(WAIT, guard -> run(second, copy));
            buyer.page = "archived";
          }
        });
    assertThat(archive.number("SELECT count(*) FROM archived")).isEqualTo(2);
    assertThat(database.number("SELECT count(*) FROM buyer WHERE page = 'archived'")).isEqualTo(2);
  }

  @InBothModes
  void aTransactionIsRetriedAfterASerializationFailure(Mode mode) {
    TransactionTemplate serializable = template(Propagation.REQUIRED);
    serializable.setIsolationLevel(TransactionDefinition.ISOLATION_SERIALIZABLE);
    for (String rival : List.of("UPDATE buyer SET balance = 50", "SELECT 1")) {
      try {
        run(
            serializable,
            status -> {
              callCrm(mode, "charged");
              database.execute(rival);
              jdbc.update("UPDATE buyer SET balance = ? WHERE id = 1", balance() - 10);
            });
      } catch (ConcurrencyFailureException conflict) {
        log("retry");
      }
    }
    assertThat(events()).containsExactly("retry", "charged");
    assertThat(balance()).isEqualTo(40);
  }

  @InBothModes
  void anOpenViewRefreshesItsEntityUnderTheLockAndThenLoadsLazily(Mode mode) throws Exception {
    var factory = context.getBean(EntityManagerFactory.class);
    try (EntityManager view = factory.createEntityManager()) {
      TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(view));
      Buyer buyer = buyers.findById(1).orElseThrow();
      database.execute("UPDATE buyer SET balance = 50");
      Body debit =
          status -> {
            entities.refresh(buyer);
            buyer.balance -= 20;
          };
      mutex(mode, "buyer/1").run(WAIT, guard -> transaction(debit));
      assertThat(buyer.purchases).extracting(purchase -> purchase.total).containsExactly(30, 20);
    } finally {
      TransactionSynchronizationManager.unbindResource(factory);
    }
    assertThat(balance()).isEqualTo(30);
  }

  @InBothModes
  void aFormKeepsItsUnsavedEditsWhileItValidatesThem(Mode mode) throws Exception {
    transaction(
        status -> {
          buyers.findById(1).orElseThrow().name = "Anne";
          Buyer bob = buyers.withPurchases(2);
          bob.purchases.add(Purchase.of(4, bob, 5));
          mutex(mode, "address-api").run(WAIT, guard -> log(name(1) + " and " + name(2)));
        });
    assertThat(events()).containsExactly("Anne and Bob");
    assertThat(name(1)).isEqualTo("Anne");
    assertThat(database.number("SELECT sum(total) FROM purchase WHERE buyer_id = 2")).isEqualTo(15);
  }

  @InBothModes
  void theLastPageViewWinsAlthoughTheRequestFillsACache(Mode mode) {
    transaction(
        status -> {
          buyers.findById(1).orElseThrow().page = "cart";
          database.execute("UPDATE buyer SET page = 'search'");
          mutex(mode, "cache").run(WAIT, guard -> assertThat(name(2)).isEqualTo("Bob"));
        });
    assertThat(buyers.findById(1).orElseThrow().page).isEqualTo("cart");
  }

  @InBothModes
  void anEditorDetectsAConflictWithAVersionColumn(Mode mode) {
    Body edit =
        status -> {
          String checked = entities.find(Draft.class, 1).body + ", checked";
          database.execute("UPDATE draft SET body = 'theirs', version = 2");
          mutex(mode, "spell-checker")
              .run(WAIT, guard -> entities.find(Draft.class, 1).body = checked);
        };
    assertThatThrownBy(() -> transaction(edit))
        .isInstanceOf(OptimisticLockingFailureException.class);
    assertThat(entities.find(Draft.class, 1).body).isEqualTo("theirs");
  }

  @InBothModes
  void aViewUsesFetchedPurchasesAfterTheTransaction(Mode mode) {
    var model = new ArrayList<Buyer>();
    transaction(
        status -> {
          model.add(buyers.withPurchases(1));
          mutex(mode, "smtp").run(WAIT, guard -> log("mailed " + name(1)));
        });
    assertThat(model.get(0).purchases).extracting(each -> each.total).containsExactly(30, 20);
    assertThat(events()).containsExactly("mailed Ann");
  }

  @InBothModes
  void anExportStreamsEntitiesAndLocksAFileForEach(Mode mode) {
    var lines = new ArrayList<String>();
    transaction(
        status -> {
          try (Stream<Buyer> all = buyers.streamAll()) {
            for (Buyer buyer : (Iterable<Buyer>) all::iterator) {
              mutex(mode, "file/" + buyer.id)
                  .run(WAIT, guard -> lines.add(buyer.name + " " + buyer.purchases.size()));
              entities.detach(buyer);
            }
          }
        });
    assertThat(lines).containsExactly("Ann 2", "Bob 1");
  }

  @InBothModes
  void aBulkImportFlushesAndClearsEachBatch(Mode mode) throws Exception {
    transaction(
        status -> {
          for (int id = 10; id < 40; id++) {
            var purchase = Purchase.of(id, entities.getReference(Buyer.class, 2), 1);
            mutex(mode, "receipt/" + id).run(WAIT, guard -> entities.persist(purchase));
            if (id % 10 == 9) {
              entities.flush();
              entities.clear();
            }
          }
        });
    assertThat(database.number("SELECT sum(total) FROM purchase WHERE buyer_id = 2")).isEqualTo(40);
  }

  @InBothModes
  void aLongImportCommitsWhileARequestWantsItsFirstImage(Mode mode) throws Exception {
    var served = new CountDownLatch(1);
    var requests = new ArrayList<Future<?>>();
    var rendered = new ArrayList<Integer>();
    Callable<?> request =
        () -> {
          render(mode, 0);
          served.countDown();
          return null;
        };
    transaction(
        status -> {
          rendered.add(render(mode, 0));
          requests.add(inThread(request));
          // The feed delivers ten rows a second, until the request is served or two TTLs are over.
          long end = System.nanoTime() + SHORT_TTL.multipliedBy(2).plusMillis(400).toNanos();
          while (!served.await(100, MILLISECONDS) && System.nanoTime() < end) {
            rendered.add(render(mode, rendered.size()));
          }
        });
    requests.get(0).get();
    assertThat(events()).hasSize(rendered.size() + 1);
  }

  @InBothModes
  void costATransactionWaitsForAWorkerThatNeedsItsLock(Mode mode) {
    Body request =
        status -> {
          render(mode, 0);
          inThread(() -> render(mode, 0)).get();
        };
    if (mode == Mode.DEFAULT) {
      assertThatThrownBy(() -> transaction(request)).isInstanceOf(LostException.class);
      assertThat(events()).hasSize(1);
    } else {
      transaction(request);
      assertThat(events()).hasSize(2);
    }
  }

  @InBothModes
  void costAnAuditInANewTransactionNeedsTheLockUnderWhichItsCallerHasWritten(Mode mode) {
    Body order =
        status -> {
          callCrm(mode, "order");
          newTransaction(audit -> mutex(mode, "crm-api").run(guard -> log("audit")));
        };
    if (mode == Mode.DEFAULT) {
      assertThatThrownBy(() -> transaction(order)).isInstanceOf(IllegalStateException.class);
      assertThat(events()).isEmpty();
    } else {
      transaction(order);
      assertThat(events()).containsExactly("order", "audit");
    }
  }

  @InBothModes
  void aJobMailsInATransactionThatHasWrittenAndRollsBack(Mode mode) {
    var mails = new ArrayList<String>();
    for (int call = 0; call < 2; call++) {
      transaction(
          status -> {
            log("checkout");
            job(mode, "welcome", "1").run(WAIT, guard -> mails.add(name(1)));
            status.setRollbackOnly();
          });
    }
    assertThat(mails).hasSize(1);
  }

  /** Calls a service that allows one call at a time, and logs the call. */
  private String callCrm(Mode mode, String event) throws InterruptedException {
    mutex(mode, "crm-api").run(WAIT, guard -> log(event));
    return event;
  }

  private int render(Mode mode, int id) throws InterruptedException {
    mutex(mode, "image/" + id).ttl(SHORT_TTL).run(WAIT.multipliedBy(4), guard -> log("rendered"));
    return id;
  }
}
