{-# LANGUAGE OverloadedStrings #-}

-- Uses hedis in Sentinel mode: see the type library in libraries_test.go.
module Main (main) where

import Control.Exception (SomeException, try)
import qualified Data.ByteString.Char8 as Bytes
import Data.List.NonEmpty (fromList)
import qualified Database.Redis.Sentinel as Redis
import System.Environment (getArgs)
import System.IO (BufferMode (LineBuffering), hSetBuffering, stdout)
import System.Timeout (timeout)

main :: IO ()
main = do
  hSetBuffering stdout LineBuffering
  ports <- drop 1 <$> getArgs
  let sentinels = fromList [("127.0.0.1", Redis.PortNumber (read port)) | port <- ports]
  let connect = Redis.connect (Redis.SentinelConnectInfo sentinels "mymaster" Redis.defaultConnectInfo)
  connect >>= serve connect

serve :: IO Redis.SentinelConnection -> Redis.SentinelConnection -> IO ()
serve connect conn = do
  key <- Bytes.getLine
  reply <- try (timeout 1000000 (Redis.runRedis conn (Redis.set key "1")))
  case reply of
    Right (Just (Right Redis.Ok)) -> putStrLn "OK" >> serve connect conn
    -- The library has no timeout of its own, and looks for a new master only after its own errors.
    Right Nothing -> putStrLn "timeout" >> connect >>= serve connect
    Right other -> print other >> serve connect conn
    Left failure -> print (failure :: SomeException) >> serve connect conn
