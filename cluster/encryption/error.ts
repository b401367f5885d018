/** Encryption cannot be set up. The message includes a remedy. */
export class EncryptionError extends Error {
  override readonly name = 'EncryptionError'
  readonly code = 'ENCRYPTION'
}
