/**
 * Loads the AWS SDK's client of DynamoDB.
 */
import type * as DynamoDb from "@aws-sdk/client-dynamodb"
import { type Driver, load } from "./load.ts"

export const dynamoDb: Driver<typeof DynamoDb> = load("@aws-sdk/client-dynamodb", [
  "DynamoDBClient",
  "DescribeTableCommand",
  "GetItemCommand",
  "PutItemCommand",
  "ScanCommand",
  "DeleteItemCommand"
], async () => {
  try {
    return await import("@aws-sdk/client-dynamodb")
  } catch (error) {
    return Promise.reject(error)
  }
})
