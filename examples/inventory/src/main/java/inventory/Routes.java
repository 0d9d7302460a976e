package inventory;

import java.util.UUID;
import leasehold.LeaseholdException;
import leasehold.LostException;
import org.springframework.http.HttpStatus;
import org.springframework.http.ProblemDetail;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestParam;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.server.ResponseStatusException;

@RestController
class Routes {
  private final Stock stock;
  private final Warehouses warehouses;

  Routes(Stock stock, Warehouses warehouses) {
    this.stock = stock;
    this.warehouses = warehouses;
  }

  @PostMapping("/items/{id}/reservations")
  UUID reserve(@PathVariable long id, @RequestParam(defaultValue = "1") int quantity) {
    if (quantity < 1) {
      throw new ResponseStatusException(HttpStatus.BAD_REQUEST, "the quantity must be at least 1");
    }
    return stock.reserve(id, quantity);
  }

  @PostMapping("/warehouses/{name:[\\w-]{1,64}}/reconciliation")
  int reconcile(@PathVariable String name) throws InterruptedException {
    return warehouses
        .reconcile(name)
        .orElseThrow(() -> new ResponseStatusException(HttpStatus.CONFLICT, "already running"));
  }

  @ExceptionHandler
  ProblemDetail lockFailed(LeaseholdException error) {
    // A reservation is one fenced transaction and a reconciliation is idempotent, so both can be
    // repeated after any other error.
    if (error instanceof LostException lost && lost.progress() == LostException.Progress.PARTIAL) {
      return ProblemDetail.forStatusAndDetail(
          HttpStatus.INTERNAL_SERVER_ERROR, "the change may or may not be stored");
    }
    return ProblemDetail.forStatusAndDetail(HttpStatus.SERVICE_UNAVAILABLE, "try again");
  }
}
