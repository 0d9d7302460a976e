package leasehold;

import org.jspecify.annotations.Nullable;

/**
 * The result of a {@linkplain Leasehold.Builder#credentials credential callback}.
 *
 * @param user the user, or null for the one in the URL
 * @param password the password or token
 */
public record Login(@Nullable String user, String password) {
  /** Checks that the password is not null, and that the user and password are valid Unicode. */
  public Login {
    Arguments.text("the user", user == null ? "" : user);
    Arguments.text("the password", password);
  }

  /** Leaves out the password. */
  @Override
  public String toString() {
    return "Login[" + user + "]";
  }
}
