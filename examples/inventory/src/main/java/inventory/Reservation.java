package inventory;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import java.util.UUID;

@Entity
class Reservation {
  @Id UUID id = UUID.randomUUID();
  long item;
  int quantity;
}
