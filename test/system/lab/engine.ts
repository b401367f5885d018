/** The path from which fault reproduction scripts outside this repository import the test engine. */
export { Engine } from '../../lab/engine.ts'
