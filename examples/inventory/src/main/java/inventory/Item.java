package inventory;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;

/** One product in one warehouse. */
@Entity
class Item {
  @Id long id;
  String warehouse;
  int received;
  int available;
}
