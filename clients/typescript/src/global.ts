// eslint-disable-next-line @typescript-eslint/no-require-imports -- an import would be outside of `rootDir`
export const VERSION = (require("../package.json") as { version: string }).version;

/**
 * Shares a value among all loaded copies of this package that have the same version: returns the `value` that was first stored
 * under `name`. A development server may evaluate a new copy at each reload.
 */
export function sharedByCopies<T>(name: string, value: T, home: object = globalThis): T {
  return ((home as Record<symbol, T>)[Symbol.for(`leasehold ${VERSION} ${name}`)] ??= value);
}
