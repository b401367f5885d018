/** The listeners of the agent's HTTP API, and the connection of its routes to the parts of the agent. */
import { type ApiSettings, createApi } from '../api/api.ts'
import { listenOnSocket } from '../api/socket.ts'
import { listenOnTls, type TlsSettings } from '../api/tls.ts'
import type { Driver } from '../driver/driver.ts'
import type { DeletionGuard } from '../topology/deletion-guard.ts'

/** The addresses of the API and the handlers of its routes. The driver provides the remaining handlers. */
export interface ApiServerSettings extends Omit<ApiSettings, 'cni' | 'names' | 'confirm'> {
  readonly socketPath: string
  /** The optional TCP listener, which requires a token. */
  readonly tls?: TlsSettings | undefined
  readonly driver: Driver
  readonly held?: DeletionGuard | undefined
}

/** The running API. */
export interface ApiServer {
  /** Reloads the certificate and the tokens. @throws ApiError if they are invalid */
  reload(): void
  close(): Promise<void>
}

/** Opens the Unix socket and the TCP listener. @throws SocketError code `IN_USE` if another agent listens there */
export async function startApi(settings: ApiServerSettings): Promise<ApiServer> {
  const { driver, held } = settings
  const app = createApi({
    ...settings,
    cni: driver.cni,
    names: () => driver.names(),
    confirm: (source) => {
      driver.reconciler.soon()
      return held?.confirm(source) ?? []
    },
  })
  const socket = await listenOnSocket(settings.socketPath, app, driver.report)
  try {
    const tls = settings.tls && (await listenOnTls(settings.tls, app))
    return {
      reload: () => tls?.reload(),
      async close() {
        await Promise.all([socket.close(), tls?.close()])
      },
    }
  } catch (error) {
    await socket.close()
    throw error
  }
}
