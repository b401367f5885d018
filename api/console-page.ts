/** The console's files. They hold nothing of the cluster, so they need no token. */
import { fileURLToPath } from 'node:url'
import express, { type RequestHandler } from 'express'

const policy = "default-src 'self'; img-src 'self' data:; base-uri 'none'; frame-ancestors 'none'"

/** Answers what asks for a file of the page, and passes all else on. */
export function servePage(): RequestHandler {
  return express.static(fileURLToPath(new URL('../console/', import.meta.url)), {
    redirect: false,
    // All files of a managed plugin have the same time, in every version.
    etag: false,
    lastModified: false,
    setHeaders(response) {
      response.setHeader('Content-Security-Policy', policy)
      response.setHeader('X-Content-Type-Options', 'nosniff')
    },
  })
}
