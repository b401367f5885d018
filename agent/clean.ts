/** `midonet agent --clean`, which removes everything that agents have created in the kernel. */

import { rmSync } from 'node:fs'
import { connect } from 'node:net'
import { bgpFolder } from '../bgp/feature.ts'
import { removeSpeakers } from '../bgp/speakers.ts'
import { stopEtcd } from '../cluster/cluster.ts'
import { removeDevice } from '../cluster/encryption/device.ts'
import { knownHostId } from '../core/host/host-id.ts'
import { isNamespaceMarked, markName } from '../core/host/namespace-mark.ts'
import { runningAgent } from '../core/host/pid-file.ts'
import { readSettings } from '../core/settings.ts'
import { removeTunnels } from '../core/worker/tunnel.ts'
import { verifiedFileOf } from '../core/worker/verified-file.ts'
import { restoreAll } from '../datapath/linux/interface-restore.ts'
import { openLinks } from '../datapath/linux/rtnetlink.ts'
import { readDaemonDns } from '../driver/engine/daemon-dns.ts'
import { relayFolderOf, stopRelays } from '../driver/port-proxy/handover.ts'
import { removeAll } from '../gateway/gateway.ts'
import { isContainerLink } from '../gateway/host/interface.ts'
import { dnsProxyLink } from '../names/interface-name.ts'
import { addressFileOf } from '../policy/dns/feature.ts'
import { forwarderFileOf } from '../policy/dns/forwarder/demand.ts'
import { dnsProxyAddress } from '../topology/policy/list.ts'
import { hasCode } from '../values/error.ts'
import { apiSocketOf, stateFileOf } from './paths.ts'

/** The requested operation conflicts with the state of the agent. */
export class AgentError extends Error {
  override readonly name = 'AgentError'
  readonly code: 'RUNNING'

  constructor(code: AgentError['code'], message: string) {
    super(message)
    this.code = code
  }
}

/** Removes the kernel state that previous agents created. @throws AgentError if an agent is running */
export async function clean(): Promise<void> {
  const settings = readSettings(process.env)
  const socketPath = apiSocketOf(settings)
  const pid = runningAgent(settings.runDir)
  if (pid !== undefined)
    throw new AgentError('RUNNING', `the agent is running; stop it first: kill ${pid}`)
  // An agent in a managed plugin has its own PID namespace, so only its socket reveals it.
  if (await isListening(socketPath))
    throw new AgentError(
      'RUNNING',
      `the agent is listening on ${socketPath}; stop it first: docker plugin disable --force NAME`,
    )
  if (isNamespaceMarked())
    throw new AgentError(
      'RUNNING',
      `an agent with another run directory is using this network namespace; find it with: ss -xlp | grep ${markName}`,
    )
  await stopEtcd(settings)
  await stopRelays(relayFolderOf(settings.runDir))
  // The speakers go first, because their last messages to the peers need the datapath.
  await removeSpeakers({
    links: openLinks(),
    hostId: knownHostId(settings.stateDir),
    runDir: bgpFolder(settings),
  })
  // A running agent needs the datapaths only in its worker.
  const { cleanDatapath } = await import('../core/worker/open-datapath.js')
  await cleanDatapath(settings.stateDir)
  restoreAll()
  removeTunnels()
  removeDevice(openLinks())
  openLinks().remove(dnsProxyLink)
  for (const left of await removeAll({ links: openLinks() })) console.error(`midonet: ${left}`)
  const stateFile = stateFileOf(settings)
  const files = [
    stateFile,
    verifiedFileOf(stateFile),
    addressFileOf(settings),
    forwarderFileOf(settings),
  ]
  for (const file of files) rmSync(file, { force: true })
  if (readDaemonDns(settings.dockerSocket).servers.includes(dnsProxyAddress))
    console.error(
      `midonet: dockerd has the DNS server ${dnsProxyAddress}, so containers resolve no external names without the ` +
        'agent; start the agent, or remove the address from the settings of dockerd and restart it',
    )
  const attached = openLinks().list().filter(isContainerLink).length
  if (attached > 0)
    console.error(
      `midonet: ${attached} container interfaces remain; they have no connectivity until the agent starts`,
    )
}

/** Returns true if a process is listening on the Unix socket. */
function isListening(socketPath: string): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(socketPath)
    const done = (isThere: boolean) => {
      socket.destroy()
      resolve(isThere)
    }
    socket.once('connect', () => done(true))
    // Any other failure, such as a full backlog, does not prove that the agent is gone.
    socket.once('error', (error) => done(!hasCode(error, 'ENOENT', 'ENOTDIR', 'ECONNREFUSED')))
  })
}
