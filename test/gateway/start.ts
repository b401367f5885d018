/** A gateway in its own scope, with access to what the agent reads from that scope. */
import type { ExecutionContext } from 'ava'
import { type GatewayDependencies, startGateway } from '../../gateway/gateway.ts'
import { DeletionGuard } from '../../topology/deletion-guard.ts'
import { repairsOf, scopeOf } from '../runtime/scope.ts'

/** Starts a gateway that ends with the test. */
export function openGateway(
  t: ExecutionContext,
  dependencies: Omit<GatewayDependencies, 'deletionGuard'> & Partial<GatewayDependencies>,
) {
  const scope = scopeOf(t)
  const gateway = startGateway(scope, { deletionGuard: new DeletionGuard(), ...dependencies })
  return Object.assign(gateway, {
    check: () => scope.health.check(),
    problems: () => scope.health.problems(),
    repairs: () => repairsOf(scope),
    close: () => scope.close(),
  })
}
