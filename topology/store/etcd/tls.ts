/**
 * The TLS files of an etcd client, which may be replaced while it runs. The files are replaced one at a time, so a
 * set that is unreadable or does not match leaves the previous set in use.
 */
import { X509Certificate } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { createSecureContext, type SecureContext } from 'node:tls'
import type { Problem } from '../../../problems/index.ts'
import { errorMessage } from '../../../values/error.ts'
import { StoreError } from '../../error.ts'

/** Paths of PEM files. A CA or a certificate enables TLS. */
export interface TlsPaths {
  readonly caFile?: string | undefined
  readonly certFile?: string | undefined
  readonly keyFile?: string | undefined
}

/** A certificate is reported when a quarter of its lifetime remains, but at most this long before it expires. */
const warnMsMax = 30 * 24 * 3_600_000

interface Validity {
  readonly file: string
  readonly fromMs: number
  readonly toMs: number
}

interface Loaded {
  /** The content of all files. */
  readonly text: string
  readonly context: SecureContext
  readonly validities: readonly Validity[]
}

/** The last usable content of the TLS files. */
export class TlsFiles {
  readonly #paths: TlsPaths
  #loaded: Loaded
  #failure: string | undefined

  /** @throws StoreError code `OPEN_FAILED` */
  constructor(paths: TlsPaths) {
    this.#paths = paths
    this.#loaded = load(paths, undefined)
  }

  get context(): SecureContext {
    return this.#loaded.context
  }

  /** Reads the files again. Returns whether `context` has changed. */
  reload(): boolean {
    const before = this.#loaded
    try {
      this.#loaded = load(this.#paths, before)
      this.#failure = undefined
    } catch (error) {
      this.#failure = errorMessage(error)
    }
    return this.#loaded !== before
  }

  /** Returns the problems of the files and of the certificates in use at the wall-clock time `nowMs`. */
  problemsAt(nowMs: number): readonly Problem[] {
    const expiring = this.#loaded.validities.flatMap(({ file, fromMs, toMs }): Problem[] => {
      const time = new Date(toMs).toISOString()
      if (nowMs > toMs) return [{ code: 'store-certificate-expired', file, time }]
      const isSoon = toMs - nowMs < Math.min(warnMsMax, (toMs - fromMs) / 4)
      return isSoon ? [{ code: 'store-certificate-expiring', file, time }] : []
    })
    const reason = this.#failure
    return reason === undefined
      ? expiring
      : [{ code: 'store-certificate-unusable', reason }, ...expiring]
  }
}

/** Returns `known` if the files are unchanged. @throws StoreError code `OPEN_FAILED` */
function load({ caFile, certFile, keyFile }: TlsPaths, known: Loaded | undefined): Loaded {
  const files = [caFile, certFile, keyFile]
  const [ca, cert, key] = files.map((file) => (file === undefined ? undefined : readPem(file)))
  const text = JSON.stringify([ca, cert, key])
  if (text === known?.text) return known
  if ((cert === undefined) !== (key === undefined))
    throw new StoreError('OPEN_FAILED', 'specify both storeCert and storeKey, or neither')
  // A bundle may keep an old authority beside its successor, whereas each link of a chain must be valid.
  const validities = [
    ...validitiesOf(caFile, ca).slice(-1),
    ...validitiesOf(certFile, cert).slice(0, 1),
  ]
  try {
    return { text, validities, context: createSecureContext({ ca, cert, key }) }
  } catch (cause) {
    const message = `${keyFile} is not a usable key for ${certFile} (${errorMessage(cause)}); specify the matching key`
    throw new StoreError('OPEN_FAILED', message, { cause })
  }
}

/** Returns the validity of each certificate in a file, the earliest expiry first. */
function validitiesOf(file: string | undefined, pem = ''): readonly Validity[] {
  if (file === undefined) return []
  try {
    const blocks = pem.match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g) ?? [pem]
    return blocks
      .map((block) => new X509Certificate(block))
      .map((certificate) => ({
        file,
        fromMs: Date.parse(certificate.validFrom),
        toMs: Date.parse(certificate.validTo),
      }))
      .sort((a, b) => a.toMs - b.toMs)
  } catch (cause) {
    const message = `${file} contains no valid certificate; specify a PEM file`
    throw new StoreError('OPEN_FAILED', message, { cause })
  }
}

function readPem(file: string): string {
  try {
    return readFileSync(file, 'utf8')
  } catch (cause) {
    throw new StoreError('OPEN_FAILED', `${file} cannot be read; specify a PEM file`, { cause })
  }
}
