/**
 * The keys and certificates of a host. A host keeps its key for as long as it is a member, and all certificates
 * of one key have the same serial number. One entry of the revocation list therefore covers every renewal, and a
 * voter can renew certificates while etcd is unreachable.
 */
import { createHash, createPublicKey, generateKeyPairSync, X509Certificate } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { readIfExists } from '../files/file.ts'
import type { ClusterFiles } from './membership.ts'

/** The lifetime of a host's certificate. It is renewed after half of it. */
export const certificateMs = 365 * 86_400_000

/** The certificate authority of a cluster, in PEM format. */
export interface Authority {
  readonly certificate: string
  readonly key: string
}

/** The files of a TLS connection, in PEM format. */
export interface Credentials {
  readonly ca: string
  readonly cert: string
  readonly key: string
}

/** The unit in the subject of a certificate whose host never votes. */
export const noVoteUnit = 'no-vote'

/** What a certificate says about its host. */
export interface Identity {
  readonly id: string
  readonly serial: string
  readonly noVote: boolean
}

/** Returns the identity in a certificate. It does not verify the certificate. */
export function identityOf(certificate: X509Certificate): Identity {
  const fields = certificate.subject.split('\n')
  return {
    id: fields.find((field) => field.startsWith('CN='))?.slice('CN='.length) ?? '',
    serial: certificate.serialNumber.toLowerCase(),
    noVote: fields.includes(`OU=${noVoteUnit}`),
  }
}

/** Returns the identity of this host. */
export function ownIdentity(files: ClusterFiles): Identity {
  return identityOf(new X509Certificate(readCredentials(files).cert))
}

/** Generates a private key. */
export function newKey(): string {
  const { privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' })
  return String(privateKey.export({ type: 'pkcs8', format: 'pem' }))
}

/** Returns the public key of a private key or a certificate. */
export function publicKeyOf(pem: string): string {
  return String(createPublicKey(pem).export({ type: 'spki', format: 'pem' }))
}

/** Returns the serial number of a key's certificates. The first digit keeps it positive and of full length. */
export function serialOf(pem: string): string {
  return `4${digestOf(createPublicKey(pem).export({ type: 'spki', format: 'der' })).slice(1)}`
}

/** Returns the fingerprint by which a token identifies its cluster. */
export function fingerprintOf(certificate: string): string {
  return digestOf(new X509Certificate(certificate).raw)
}

/** Returns the first 128 bits of a SHA-256 hash. */
export function digestOf(data: string | Uint8Array): string {
  return createHash('sha256').update(data).digest('hex').slice(0, 32)
}

/** Reads this host's credentials. */
export function readCredentials({ ca, certificate, key }: ClusterFiles): Credentials {
  const read = (path: string) => readFileSync(path, 'utf8')
  return { ca: read(ca), cert: read(certificate), key: read(key) }
}

/** Reads the authority, which only the hosts that run etcd have. */
export function readAuthority({ ca, caKey }: ClusterFiles): Authority | undefined {
  const key = readIfExists(caKey)
  if (key === undefined) return undefined
  return { certificate: readFileSync(ca, 'utf8'), key }
}

/** Returns whether a certificate must be replaced, because of its age or because the host has a new address. */
export function isDue(pem: string, addresses: readonly string[], nowMs = Date.now()): boolean {
  const certificate = new X509Certificate(pem)
  const fromMs = Date.parse(certificate.validFrom)
  const toMs = Date.parse(certificate.validTo)
  const isMoved = addresses.some((address) => certificate.checkIP(address) === undefined)
  return isMoved || nowMs < fromMs || nowMs > (fromMs + toMs) / 2
}
