/** The encryption of test hosts, as `midonet status` reports it. */
import type { PeerStatus } from '../../../cluster/encryption/status.ts'
import type { Status } from '../../../diagnostics/status/status.ts'
import { waitFor } from '../../wait.ts'
import type { Stage } from '../stage.ts'

/** Returns the status of a host. */
export async function statusOf(stage: Stage): Promise<Status> {
  return (await stage.ask('GET', '/status')) as Status
}

/** Returns the codes of a host's problems. */
export async function problemCodes(stage: Stage): Promise<readonly string[]> {
  return ((await statusOf(stage)).problemDetails ?? []).map(({ code }) => code)
}

/** Returns what a host knows about another one. */
export async function peerOf(stage: Stage, id = ''): Promise<PeerStatus | undefined> {
  return (await statusOf(stage)).encryption?.peers.find((peer) => peer.id === id)
}

/** Waits until each of the hosts has a WireGuard session with all others, and uses it. @throws WaitError */
export async function waitForEncryption(stages: readonly Stage[]): Promise<void> {
  for (const stage of stages)
    await waitFor(
      'all peers to be encrypted',
      async () => {
        const { encryption, problems } = await statusOf(stage)
        return { peers: encryption?.peers ?? [], problems }
      },
      ({ peers }) =>
        peers.filter(({ state }) => state === 'encrypted').length === stages.length - 1,
    )
}
