// Intercepts the methods of a database connection, so that the fence can check what the work does with it.

/**
 * Returns a proxy of `object` in which `methods` override the object's own. Code that wraps or restores one of those methods
 * changes only the proxy.
 */
export function viewWith<T extends object>(object: T, methods: object): T {
  const current = { ...methods };
  const home = (key: PropertyKey) => (Object.hasOwn(methods, key) ? current : object);
  return new Proxy(object, {
    get: (_, key): unknown => Reflect.get(home(key), key),
    getOwnPropertyDescriptor: (_, key) => Reflect.getOwnPropertyDescriptor(home(key), key),
    defineProperty: (_, key, descriptor) => Reflect.defineProperty(home(key), key, descriptor),
    deleteProperty: (_, key) =>
      home(key) === current
        ? Reflect.set(current, key, Reflect.get(methods, key))
        : Reflect.deleteProperty(object, key),
  });
}

type Method = (...args: never[]) => unknown;

/** Replaces `query` until the returned function is called. Code that has wrapped or kept the replacement then reaches the original. */
export function replaceQuery(db: { query: Method }, method: Method): () => void {
  const [own, original] = [Object.getOwnPropertyDescriptor(db, "query"), db.query];
  const replacement: Method = (db.query = (...args) => method.apply(db, args));
  return () => {
    method = original;
    if (db.query !== replacement) return;
    if (own) Object.defineProperty(db, "query", own);
    else Reflect.deleteProperty(db, "query");
  };
}
