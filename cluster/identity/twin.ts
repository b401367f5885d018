/** The search for another machine that has the key of this host. */
import { once } from 'node:events'
import { connect } from 'node:tls'
import { readCredentials, serialOf } from '../credentials.ts'
import type { ClusterFiles } from '../membership.ts'
import { ports } from '../roster.ts'

const answerMs = 2_500

/**
 * Returns whether a server at an address has this host's key. The TLS handshake proves that, whatever version it runs
 * and whichever authority has signed its certificate. etcd answers also while its agent is stopped.
 */
export async function hasTwinAt(files: ClusterFiles, address: string): Promise<boolean> {
  const { cert, key } = readCredentials(files)
  const isTwin = async (port: number) => {
    const socket = connect({ host: address, port, cert, key, ca: [], rejectUnauthorized: false })
    try {
      await once(socket, 'secureConnect', { signal: AbortSignal.timeout(answerMs) })
      // An interface without a carrier keeps its address, and this machine then answers itself.
      if (socket.localAddress === socket.remoteAddress) return false
      return serialOf(String(socket.getPeerX509Certificate())) === serialOf(key)
    } catch {
      // Nothing answers there, or something else than an agent.
      return false
    } finally {
      socket.on('error', () => {}).destroy()
    }
  }
  return (await Promise.all([ports.service, ports.store].map(isTwin))).includes(true)
}
