/** The agent's process: its environment, its signals and its end. */

import type { EarlySocket } from '../api/early-socket.ts'
import { checkProxySocket } from '../api-proxy/socket-path.ts'
import { withCluster } from '../cluster/settings.ts'
import { markNamespace } from '../core/host/namespace-mark.ts'
import { removeOwnPidFile, writePidFile } from '../core/host/pid-file.ts'
import { createStopper } from '../core/restart.ts'
import { doubtfulVariables, readSettings } from '../core/settings.ts'
import { readTimers } from '../core/timers.ts'
import { stackOf } from '../files/stack.ts'
import { Emitter } from '../runtime/emitter.ts'
import { violatedInvariants } from '../runtime/invariant.ts'
import { Scope } from '../runtime/scope.ts'
import { errorMessage, reportedElsewhere } from '../values/error.ts'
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
  for (const warning of doubtfulVariables(process.env)) console.error(`midonet: ${warning}`)
  const scope = new Scope()
  scope.addProblems('assertions', violatedInvariants)
  const reloads = new Emitter()
  process.on('SIGHUP', () => reloads.emit())
  const starting = startAgent(scope, {
    given,
    settings,
    timers,
    platform: openPlatform(scope, settings),
    earlySocket,
    reloads,
    onListening() {
      writePidFile(settings.runDir)
      // A restart closes the scope but keeps the process, which scripts must still find.
      process.on('exit', () => removeOwnPidFile(settings.runDir))
      markNamespace()
    },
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
