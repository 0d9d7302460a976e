package inventory;

import jakarta.persistence.EntityManager;
import java.util.List;
import java.util.UUID;
import leasehold.spring.Locked;
import org.springframework.http.HttpStatus;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.server.ResponseStatusException;

/**
 * Changes one item at a time. Each method reads and then writes, which only the lock makes safe.
 */
@Service
class Stock {
  private final EntityManager entities;

  Stock(EntityManager entities) {
    this.entities = entities;
  }

  /**
   * Returns the reservation's id. If too little is left it throws, so that a commit always means a
   * reservation.
   */
  @Locked(name = "item/{id}", timeout = "2s", fenced = true)
  @Transactional
  public UUID reserve(long id, int quantity) {
    Item item = entities.find(Item.class, id);
    if (item == null || item.available < quantity) {
      throw new ResponseStatusException(HttpStatus.CONFLICT, "not in stock");
    }
    item.available -= quantity;
    Reservation reservation = new Reservation();
    reservation.item = id;
    reservation.quantity = quantity;
    entities.persist(reservation);
    return reservation.id;
  }

  /** Computes again what is available, and returns whether that was wrong. */
  @Locked(name = "item/{id}", timeout = "30s", fenced = true)
  @Transactional
  public boolean recount(long id) {
    Item item = entities.find(Item.class, id);
    long reserved =
        entities
            .createQuery(
                "select coalesce(sum(r.quantity), 0) from Reservation r where r.item = :id",
                Long.class)
            .setParameter("id", id)
            .getSingleResult();
    int before = item.available;
    item.available = Math.toIntExact(item.received - reserved);
    return item.available != before;
  }

  public List<Long> itemsIn(String warehouse) {
    return entities
        .createQuery("select i.id from Item i where i.warehouse = :warehouse", Long.class)
        .setParameter("warehouse", warehouse)
        .getResultList();
  }
}
