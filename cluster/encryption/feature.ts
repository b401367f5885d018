/** The encryption between hosts as a feature of the agent. */

import { hostKeyRoutes } from '../../api/host-key.ts'
import type { Core, Feature } from '../../core/core.ts'
import type { Scope } from '../../runtime/scope.ts'
import { Encryption, type EncryptionDependencies } from './encryption.ts'
import type { EncryptionStatus } from './status.ts'

/** Starts the feature. Resolves when the forwarding worker may start. */
export async function startEncryption(
  scope: Scope,
  core: Pick<Core, 'settings'> & EncryptionDependencies,
): Promise<Feature<{ readonly encryption: EncryptionStatus | undefined }>> {
  const encryption = new Encryption(scope, core.settings, core)
  await encryption.untilGuarded()
  return {
    routes: hostKeyRoutes(() => encryption.rotateKey()),
    status: () => ({ encryption: encryption.status() }),
  }
}
