/** The agent's process: its environment, its signals and its end. */

import type { EarlySocket } from '../../api/early-socket.ts'
import { withCluster } from '../../cluster/settings.ts'
import { fastPathRemoved } from '../../diagnostics/status/fast-path.ts'
import { checkProxySocket } from '../../driver/api-proxy/socket-path.ts'
import { Emitter } from '../../runtime/emitter.ts'
import { Scope } from '../../runtime/scope.ts'
import { errorMessage, reportedElsewhere } from '../../text/error.ts'
import { stackOf } from '../../text/stack.ts'
import { markNamespace } from '../host/namespace-mark.ts'
import { createStopper } from '../restart.ts'
import { doubtfulVariables, readSettings } from '../settings.ts'
import { readTimers } from '../timers.ts'
import { openPlatform } from './platform.ts'
import { startAgent } from './start.ts'

/** Runs the agent until SIGTERM or SIGINT. `earlySocket` is the managed plugin's socket, which is already open. */
export async function runAgent(earlySocket?: EarlySocket): Promise<void> {
  process.on('uncaughtException', (error) => {
    console.error(`midonet: the agent failed: ${stackOf(error)}`)
    process.exit(1)
  })
  const given = readSettings(process.env)
  const settings = withCluster(given)
  checkProxySocket(settings)
  const timers = readTimers(process.env)
  for (const one of doubtfulVariables(process.env)) console.error(`midonet: ${one}`)
  if (settings.fastPath === 'on') console.error(`midonet: ${fastPathRemoved}`)
  const scope = new Scope()
  const reloads = new Emitter()
  process.on('SIGHUP', () => reloads.emit())
  const starting = startAgent(scope, {
    given,
    settings,
    timers,
    platform: openPlatform(scope, settings),
    earlySocket,
    reloads,
    onListening: markNamespace,
    restart: (handover) => void stopper.restart(handover),
  })
  const stopper = createStopper(async () => {
    // A start that is under way would open resources after the scope has released them.
    await starting?.catch(reportedElsewhere)
    await scope.close()
  })
  try {
    await starting
  } catch (error) {
    console.error(`midonet: ${errorMessage(error)}`)
    await stopper.exit(1)
  }
}
