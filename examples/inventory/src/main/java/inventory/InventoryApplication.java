package inventory;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;

/** An inventory service, of which any number of instances can share one database. */
@SpringBootApplication
public class InventoryApplication {
  /** Starts one instance. */
  public static void main(String[] arguments) {
    SpringApplication.run(InventoryApplication.class, arguments);
  }
}
