/** Signing of certificates. The library is large, so callers import this file on demand. */
import 'reflect-metadata'
import { createPrivateKey, createPublicKey, webcrypto } from 'node:crypto'
import * as x509 from '@peculiar/x509'
import { type Authority, newKey, noVoteUnit, publicKeyOf, serialOf } from './credentials.ts'

const dayMs = 86_400_000
const authorityMs = 20 * 365 * dayMs
const algorithm = { name: 'ECDSA', namedCurve: 'P-256', hash: 'SHA-256' } as const

/** The content of a host's certificate. */
export interface Subject {
  readonly host: string
  readonly addresses: readonly string[]
  readonly noVote?: boolean | undefined
  /** In PEM format. */
  readonly publicKey: string
}

/** Creates the certificate authority of a new cluster. */
export async function createAuthority(): Promise<Authority> {
  const key = newKey()
  const publicKey = publicKeyOf(key)
  const name = `CN=MidoNet cluster ${serialOf(publicKey).slice(1, 13)}`
  const usages = x509.KeyUsageFlags.keyCertSign | x509.KeyUsageFlags.cRLSign
  const certificate = await x509.X509CertificateGenerator.create({
    ...(await signedPartsOf(publicKey, key, authorityMs)),
    subject: name,
    issuer: name,
    extensions: [
      new x509.BasicConstraintsExtension(true, 0, true),
      new x509.KeyUsagesExtension(usages, true),
    ],
  })
  return { key, certificate: `${certificate.toString('pem')}\n` }
}

/** Issues a certificate that a host uses as a client and as a server. */
export async function issue(
  authority: Authority,
  { host, addresses, noVote, publicKey }: Subject,
  lifetimeMs: number,
): Promise<string> {
  const { serverAuth, clientAuth } = x509.ExtendedKeyUsage
  // A new etcd listens only on the loopback address until it is complete.
  const names = [...addresses, '127.0.0.1'].map((value) => ({ type: 'ip', value }) as const)
  const certificate = await x509.X509CertificateGenerator.create({
    ...(await signedPartsOf(publicKey, authority.key, lifetimeMs)),
    subject: noVote === true ? `CN=${host}, OU=${noVoteUnit}` : `CN=${host}`,
    issuer: new x509.X509Certificate(authority.certificate).subjectName,
    extensions: [
      new x509.BasicConstraintsExtension(false, undefined, true),
      new x509.KeyUsagesExtension(x509.KeyUsageFlags.digitalSignature, true),
      new x509.ExtendedKeyUsageExtension([serverAuth, clientAuth]),
      new x509.SubjectAlternativeNameExtension(names),
    ],
  })
  return `${certificate.toString('pem')}\n`
}

async function signedPartsOf(publicKey: string, signingKey: string, lifetimeMs: number) {
  return {
    serialNumber: serialOf(publicKey),
    // Another host's clock may be behind.
    notBefore: new Date(Date.now() - Math.min(dayMs, lifetimeMs / 10)),
    notAfter: new Date(Date.now() + lifetimeMs),
    publicKey: createPublicKey(publicKey).export({ type: 'spki', format: 'der' }),
    signingKey: await importKey(signingKey),
    signingAlgorithm: algorithm,
  }
}

function importKey(pem: string): Promise<webcrypto.CryptoKey> {
  const der = createPrivateKey(pem).export({ type: 'pkcs8', format: 'der' })
  return webcrypto.subtle.importKey('pkcs8', der, algorithm, false, ['sign'])
}
