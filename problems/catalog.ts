/** The types that tie a catalog of problem messages to its typed values. */

/**
 * Message renderers by problem code. A message names the object, then the problem, then the remedy. Codes
 * are kebab-case and stable, because the status JSON contains them.
 */
export type Catalog = Readonly<Record<string, (parameters: never) => string>>

/** The union of `{ code, ...parameters }` over all entries of a catalog. */
export type ProblemOf<C extends Catalog> = {
  [Code in keyof C]: { readonly code: Code } & Readonly<ParametersOf<C[Code]>>
}[keyof C]

type ParametersOf<Render> = Render extends () => string
  ? unknown
  : Render extends (parameters: infer P) => string
    ? P
    : never

/** The parameters of a problem that an exception caused. */
export interface Failure {
  /** The message of the exception. */
  readonly reason: string
}

/** Returns a suffix that counts the similar problems that are not listed. */
export function andMore(count: number): string {
  return count === 0 ? '' : ` (and ${count} more)`
}
