/** Helpers for errors that every layer needs. */

/** Returns the message of a caught value, which need not be an `Error`. */
export function errorMessage(error: unknown): string {
  return error instanceof Error ? error.message : String(error)
}

/** Returns whether a caught value has one of these codes, such as `ENOENT`. */
export function hasCode(error: unknown, ...codes: readonly string[]): boolean {
  return error instanceof Error && 'code' in error && codes.includes(String(error.code))
}

/** The handler for a rejection that another caller receives, or that its component reports as a problem. */
export function reportedElsewhere(): void {}

/** Returns why a file that the user has named cannot be read. */
export function readFailure(error: unknown): string {
  return hasCode(error, 'ENOENT') ? 'it does not exist' : errorMessage(error)
}

/** Waits for `work`, and rejects with the result of `createError` after `ms`. The work is not cancelled. */
export async function withTimeout<T>(
  ms: number,
  work: Promise<T>,
  createError: () => Error,
): Promise<T> {
  let timer: NodeJS.Timeout | undefined
  const timeout = new Promise<never>((_, reject) => {
    timer = setTimeout(() => reject(createError()), ms)
  })
  try {
    return await Promise.race([work, timeout])
  } finally {
    clearTimeout(timer)
  }
}

/** The part of a zod error that `describeInvalidField` reads. */
interface SchemaError {
  readonly issues: readonly { readonly path: readonly PropertyKey[]; readonly message: string }[]
}

/** Describes the first invalid field of a request body as `field: problem`. */
export function describeInvalidField({ issues: [issue] }: SchemaError): string {
  return `${issue?.path.map(String).join('.') || 'body'}: ${issue?.message ?? 'invalid value'}`
}
