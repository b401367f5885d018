/** The console's static files. They contain no cluster data, so they do not require a token. */

import express, { type RequestHandler } from 'express'
import { installedPath } from '../files/installation.ts'

const policy = "default-src 'self'; img-src 'self' data:; base-uri 'none'; frame-ancestors 'none'"

/** Serves the files and passes on all other requests. */
export function servePage(): RequestHandler {
  return express.static(installedPath('build/console'), {
    redirect: false,
    // The files of a managed plugin have the same timestamp in every version, which defeats cache validation.
    etag: false,
    lastModified: false,
    setHeaders(response) {
      response.setHeader('Content-Security-Policy', policy)
      response.setHeader('X-Content-Type-Options', 'nosniff')
    },
  })
}
