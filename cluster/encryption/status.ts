/** The encryption section of the status document. */

/** The state of the traffic between this host and another one. */
export interface PeerStatus {
  readonly id: string
  /** The name of the host. */
  readonly host: string
  /** With `connecting` and `no-key`, no packets pass. With `clear`, they pass unencrypted. */
  readonly state: 'encrypted' | 'connecting' | 'clear' | 'no-key'
  /** Whether the host's agent is running. */
  readonly isAlive: boolean
  /** The address inside WireGuard. */
  readonly address: string | undefined
  /** The address and port to which this host sends. */
  readonly endpoint: string | undefined
  readonly handshakeAgeS: number | undefined
  readonly hasSession: boolean
  readonly receivedBytes: number
  readonly sentBytes: number
}

/** The encryption of a host whose setting `encrypt` is not `off`. */
export interface EncryptionStatus {
  readonly mode: 'migrate' | 'on'
  /** The host's key and addresses are undefined until they are in the store. */
  readonly publicKey: string | undefined
  readonly address: string | undefined
  readonly endpoint: string | undefined
  /** The largest packet of a container that fits into the tunnels. */
  readonly mtu: number | undefined
  readonly peers: readonly PeerStatus[]
  /** Conditions that weaken or slow the encryption, but do not stop traffic. */
  readonly warnings: readonly string[]
}

/** Returns a line such as `encryption on, 2 of 2 other hosts encrypted`. */
export function summarizeEncryption({ mode, peers }: EncryptionStatus): string {
  const count = peers.filter(({ state }) => state === 'encrypted').length
  const others =
    peers.length === 0 ? 'no other hosts' : `${count} of ${peers.length} other hosts encrypted`
  return `encryption ${mode}, ${others}`
}
