/** The route that replaces the host's WireGuard key. */
import { type Routes, respond } from './routes.ts'

/** Adds the route. `rotateKey` returns the body of the response. */
export function hostKeyRoutes(rotateKey: () => Promise<unknown>): Routes {
  return (app) => {
    app.post('/host-key/rotate', (_, response) => respond(response, rotateKey()))
  }
}
