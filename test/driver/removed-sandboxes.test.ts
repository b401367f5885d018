/** Which failures to enter a namespace prove that its container has been removed. */
import test from 'ava'
import { findRemovedSandboxes } from '../../driver/reconcile/removed-sandboxes.ts'
import { sandboxReader } from '../../driver/reconcile/sandbox-reader.ts'
import { Emitter } from '../../runtime/emitter.ts'
import { scopeOf } from '../runtime/scope.ts'
import { first, startReconciler } from './reconcile-world.ts'

for (const [code, isRemoved] of Object.entries({
  ENOENT: true,
  EINVAL: true,
  EPERM: false,
  EACCES: false,
}))
  test(`a namespace that fails with ${code} ${isRemoved ? 'counts' : 'does not count'} as removed`, async (t) => {
    const { context, fake } = await startReconciler(t, [])
    const scope = scopeOf(t)
    const failing = sandboxReader(() => {
      throw Object.assign(new Error(code), { code })
    })
    const probed = new Emitter()
    let reads = 0
    const hasRemovedSandbox = findRemovedSandboxes(
      scope,
      context,
      fake.mirror(scope, context),
      (path) => {
        if (reads++ > 0) return failing(path)
        queueMicrotask(() => probed.emit())
        return { interfaces: [], gatewayRoutes: [], defaultGateway: undefined }
      },
    )
    await new Promise<void>((resolve) => probed.watch(resolve))
    const endpoint = context.store.get('endpoint', first)
    t.is(endpoint && hasRemovedSandbox(endpoint), isRemoved)
  })
