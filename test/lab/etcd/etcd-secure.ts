/** Certificates and credentials for a test cluster with mutual TLS and password authentication. */
import { spawnSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { daysAgo } from '../wall-clock.ts'

/** The test certificates cannot be created. */
export class CertificateError extends Error {
  override readonly name = 'CertificateError'
  readonly code = 'CERTIFICATE'
}

/** The agents' etcd user. */
export const user = { name: 'midonet', password: 'correct-horse' } as const
/** The etcd administrator. */
export const root = { name: 'root', password: 'battery-staple' } as const

const elliptic = ['-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1', '-nodes']

/** The TLS files of a test cluster. */
export class Secrets {
  readonly ca: string
  readonly cert: string
  readonly key: string

  /** Creates a CA, and one certificate that the members at `address` and their clients share. */
  constructor(dir: string, address: string) {
    const file = (name: string): string => join(dir, name)
    this.ca = file('ca.crt')
    this.cert = file('etcd.crt')
    this.key = file('etcd.key')
    const extensions = file('extensions')
    writeFileSync(
      extensions,
      `subjectAltName=IP:${address}\nextendedKeyUsage=serverAuth,clientAuth\n`,
    )
    const authority = ['-keyout', file('ca.key'), '-out', this.ca, '-subj', '/CN=test authority']
    openssl('req', '-x509', ...elliptic, ...authority, '-days', '8')
    const request = file('etcd.csr')
    openssl('req', ...elliptic, '-keyout', this.key, '-out', request, '-subj', '/CN=etcd')
    const signer = ['-CA', this.ca, '-CAkey', file('ca.key'), '-CAcreateserial', '-days', '4']
    openssl('x509', '-req', '-in', request, ...signer, '-extfile', extensions, '-out', this.cert)
  }

  /** The arguments for an etcd member. */
  get options(): readonly string[] {
    const own = ['--cert-file', this.cert, '--key-file', this.key]
    // Tokens expire during the test, and password hashing is cheap.
    const auth = ['--auth-token-ttl', '5', '--bcrypt-cost', '4']
    return [...own, '--client-cert-auth', '--trusted-ca-file', this.ca, ...auth]
  }

  /** The arguments for etcdctl. */
  get words(): readonly string[] {
    return ['--cacert', this.ca, '--cert', this.cert, '--key', this.key]
  }

  /** The settings for an agent. */
  get settings(): Readonly<Record<string, string>> {
    return {
      MIDONET_STORE_CA: this.ca,
      MIDONET_STORE_CERT: this.cert,
      MIDONET_STORE_KEY: this.key,
      MIDONET_STORE_USER: user.name,
      MIDONET_STORE_PASSWORD: user.password,
    }
  }
}

/** Issues a client certificate with a lifetime of one day, of which `leftS` seconds remain. */
export function issueClient(ca: string, path: string, leftS: number) {
  const [certFile, keyFile, request] = [`${path}.crt`, `${path}.key`, `${path}.csr`]
  openssl('req', ...elliptic, '-keyout', keyFile, '-out', request, '-subj', '/CN=agent')
  const signer = ['-CA', ca, '-CAkey', join(dirname(ca), 'ca.key'), '-days', '1']
  const words = ['x509', '-req', '-in', request, ...signer, '-out', certFile]
  opensslAt({ ...daysAgo(1), FAKETIME: `-${86_400 - leftS}` }, words)
  return { certFile, keyFile }
}

/** The certificates are valid from yesterday, in case the clock is set back. */
function openssl(...words: readonly string[]): void {
  opensslAt(daysAgo(1), words)
}

function opensslAt(clock: Readonly<Record<string, string>>, words: readonly string[]): void {
  const env = { ...process.env, ...clock }
  const { status, stderr } = spawnSync('openssl', words, { encoding: 'utf8', env })
  if (status !== 0) throw new CertificateError(`openssl ${words.join(' ')}: ${stderr}`)
}
