/** The host's WireGuard key. The private key is stored only in the state directory and in the kernel. */
import { createPrivateKey, createPublicKey, randomBytes } from 'node:crypto'
import { chmodSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { readIfExists, writeSecretFile } from '../../files/file.ts'
import { EncryptionError } from './error.ts'

/** An X25519 key pair in base64. */
export interface KeyPair {
  readonly privateKey: string
  readonly publicKey: string
}

/** The PKCS #8 encoding of an X25519 key, up to its 32 bytes (RFC 8410). */
const pkcs8Prefix = Buffer.from('302e020100300506032b656e04220420', 'hex')

const fileOf = (stateDir: string): string => join(stateDir, 'wireguard-key')

/** Generates a key. Any 32 random bytes are a valid private key (RFC 7748). */
export function generateKey(): KeyPair {
  return pairOf(randomBytes(32).toString('base64'))
}

/** Reads the host's key, or generates and stores one. @throws EncryptionError */
export function loadKey(stateDir: string): KeyPair {
  const file = fileOf(stateDir)
  const text = readIfExists(file)?.trim()
  if (text === undefined) return saveKey(stateDir, generateKey())
  if (!/^[A-Za-z0-9+/]{43}=$/.test(text))
    throw new EncryptionError(`${file} does not contain a key; delete it to generate a new one`)
  // A copy of the state directory may have lost the mode.
  chmodSync(file, 0o600)
  return pairOf(text)
}

/** Returns whether the host has ever encrypted. It stores its key before it changes the kernel, and keeps it. */
export function hasStoredKey(stateDir: string): boolean {
  return statSync(fileOf(stateDir), { throwIfNoEntry: false }) !== undefined
}

/** Replaces a stored key that the host must not use again. A running agent needs a restart afterwards. */
export function discardKey(stateDir: string): void {
  if (hasStoredKey(stateDir)) saveKey(stateDir, generateKey())
}

/** Replaces the stored key atomically, and returns the new one. */
export function saveKey(stateDir: string, key: KeyPair): KeyPair {
  writeSecretFile(fileOf(stateDir), `${key.privateKey}\n`)
  return key
}

function pairOf(privateKey: string): KeyPair {
  const key = Buffer.concat([pkcs8Prefix, Buffer.from(privateKey, 'base64')])
  const own = createPrivateKey({ key, format: 'der', type: 'pkcs8' })
  const encoded = createPublicKey(own).export({ format: 'der', type: 'spki' })
  return { privateKey, publicKey: encoded.subarray(-32).toString('base64') }
}
