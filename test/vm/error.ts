/** A guest could not be started, or ended early. The message has the reason. */
export class GuestError extends Error {
  override readonly name = 'GuestError'
  readonly code = 'GUEST_FAILED'
}
