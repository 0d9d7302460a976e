package inventory;

import java.time.Duration;
import java.util.Optional;
import leasehold.Guard;
import leasehold.spring.Locked;
import org.springframework.stereotype.Service;

@Service
class Warehouses {
  private static final Duration SHELF_SCAN = Duration.ofSeconds(1);

  private final Stock stock;

  Warehouses(Stock stock) {
    this.stock = stock;
  }

  /**
   * Returns the number of corrected items, or nothing if a reconciliation is running. It takes
   * longer than the TTL, and has a transaction for each item, so reservations continue meanwhile.
   */
  @Locked(name = "warehouse/{name}", skipIfBusy = true, atMost = "1h")
  public Optional<Integer> reconcile(String name) throws InterruptedException {
    int corrected = 0;
    for (long id : stock.itemsIn(name)) {
      // Stands for a slow external system.
      Thread.sleep(SHELF_SCAN.toMillis());
      Guard.current().check();
      corrected += stock.recount(id) ? 1 : 0;
    }
    return Optional.of(corrected);
  }
}
